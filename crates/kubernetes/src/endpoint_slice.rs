//! Translates EndpointSlices into instances. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;

use remora_model::{NAMESPACE_META, NamedPort, ServiceDef, TaggedAddress};

/// The label of a Service that names it in the catalog. Kubernetes copies it to the slices.
pub(crate) const SERVICE_LABEL: &str = "remora.io/service";
/// The label of a Service that names its default port.
const PORT_LABEL: &str = "remora.io/port";
const OWNER_LABEL: &str = "kubernetes.io/service-name";
/// The estimated memory of an instance, and of a string, without their text.
const INSTANCE_BYTES: usize = 256;
const STRING_BYTES: usize = 32;

/// An endpoint of a labelled Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    pub def: ServiceDef,
    pub is_ready: bool,
    /// The pod is not ready because it is terminating, but still passes its readiness probe.
    pub is_draining: bool,
}

/// Instances by id.
pub type Instances = BTreeMap<Arc<str>, Instance>;

#[derive(Deserialize)]
pub(crate) struct EndpointSlice {
    pub metadata: Metadata,
    endpoints: Option<Vec<Endpoint>>,
    ports: Option<Vec<Port>>,
    #[serde(skip)]
    is_too_large: bool,
}

/// The metadata of an object or of a list.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub name: String,
    namespace: Option<String>,
    pub resource_version: String,
    pub r#continue: String,
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Endpoint {
    #[serde(default)]
    addresses: Vec<String>,
    #[serde(default)]
    conditions: Conditions,
    target_ref: Option<Reference>,
}

#[derive(Deserialize)]
struct Reference {
    #[serde(default)]
    name: String,
}

#[derive(Default, Deserialize)]
struct Conditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

#[derive(Deserialize)]
struct Port {
    name: Option<String>,
    /// Kubernetes does not check its range.
    port: Option<i32>,
}

fn strings_size<'a>(strings: impl IntoIterator<Item = &'a String>) -> usize {
    strings.into_iter().map(|text| STRING_BYTES + text.len()).sum()
}

impl EndpointSlice {
    /// Estimates the memory of the slice and its instances, each of which copies its names and ports.
    pub(crate) fn expanded_size(&self) -> usize {
        let Metadata { name, labels, resource_version, r#continue, .. } = &self.metadata;
        let names = [Some(name), labels.get(OWNER_LABEL), labels.get(SERVICE_LABEL)];
        let mut copied = INSTANCE_BYTES + strings_size(names.into_iter().flatten());
        for port in self.ports.iter().flatten() {
            copied += STRING_BYTES + port.name.as_ref().map_or(0, String::len);
        }
        let metadata = labels.keys().chain(labels.values()).chain([resource_version, r#continue]);
        let mut size = copied + strings_size(metadata);
        for endpoint in self.endpoints.iter().flatten() {
            let pod = endpoint.target_ref.as_ref().map(|target| &target.name);
            size += copied + strings_size(endpoint.addresses.iter().chain(pod));
        }
        size
    }

    /// Returns the namespace and the name.
    pub(crate) fn key(&self) -> String {
        format!("{}/{}", self.metadata.namespace.as_deref().unwrap_or_default(), self.metadata.name)
    }

    /// Drops the content. Returns false if that has happened before.
    pub(crate) fn discard(&mut self) -> bool {
        (self.endpoints, self.ports, self.metadata.labels) = Default::default();
        !std::mem::replace(&mut self.is_too_large, true)
    }

    /// Returns why the slice yields no instances.
    pub(crate) fn problem(&self) -> Option<String> {
        let has_endpoints = self.endpoints.iter().flatten().next().is_some();
        let has_ports = self.ports.iter().flatten().any(|it| it.port.is_some());
        let why = if self.is_too_large {
            "it is too large"
        } else if has_endpoints && has_ports && !self.ports().iter().any(|it| it.default) {
            "it has no valid port, or none that matches its label remora.io/port"
        } else {
            return None;
        };
        Some(format!("the EndpointSlice {} is not synced: {why}", self.key()))
    }

    /// Returns an instance, and a key that is equal for both addresses of a dual-stack pod.
    fn instance(&self, namespace: &str, endpoint: &Endpoint) -> Option<(String, Instance)> {
        let namespace = self.metadata.namespace.as_deref().unwrap_or(namespace);
        let Metadata { name, labels, .. } = &self.metadata;
        let address = endpoint.addresses.first()?;
        let (owner, ports) = (labels.get(OWNER_LABEL).unwrap_or(name), self.ports());
        // Pods in the host's network share an address. Unlike the port, a pod's name never changes.
        let pod = endpoint.target_ref.as_ref().map(|it| &it.name).filter(|name| !name.is_empty());
        let suffix = pod.cloned().unwrap_or(ports.first().map_or(0, |it| it.port).to_string());
        let id = format!("{owner}.{namespace}.{address}.{suffix}");
        let mut def = ServiceDef::new(&id, labels.get(SERVICE_LABEL)?);
        def.address = address.as_str().into();
        def.meta.insert(NAMESPACE_META.to_owned(), namespace.to_owned());
        match ports.as_slice() {
            [] => {}
            [only] if only.name.is_empty() => def.port = only.port.into(),
            ports => def.set_ports(ports),
        }
        let Conditions { ready, serving, terminating } = endpoint.conditions;
        let key = pod.map_or(id, |pod| format!("{owner}/{namespace}/{pod}"));
        // The defaults are those of `EndpointConditions` in discovery/v1. `ready` already accounts for
        // `terminating`, except with `publishNotReadyAddresses`, which is meant to override it.
        let is_ready = ready.unwrap_or(true);
        let is_draining = !is_ready && serving.unwrap_or(true) && terminating.unwrap_or(false);
        Some((key, Instance { def, is_ready, is_draining }))
    }

    /// Without a label, the first port by name is the default: Kubernetes does not keep their order.
    fn ports(&self) -> Vec<NamedPort> {
        let ports = self.ports.iter().flatten();
        let valid =
            |it: &Port| Some((it.name.clone().unwrap_or_default(), it.port?.try_into().ok()?));
        let ports: BTreeMap<String, u16> = ports.filter_map(valid).collect();
        let label = self.metadata.labels.get(PORT_LABEL);
        let chosen = ports
            .iter()
            .find(|(name, port)| label.is_none_or(|it| it == *name || *it == port.to_string()));
        let default = chosen.map(|(name, _)| name.clone());
        let named =
            |(name, port)| NamedPort { default: default.as_ref() == Some(&name), name, port };
        ports.into_iter().map(named).collect()
    }
}

/// Returns one instance per Service and endpoint. An endpoint is in two slices while it moves, and
/// the ready one counts then. The IPv6 address of a dual-stack pod becomes a tagged address.
pub(crate) fn instances<'a>(
    namespace: &str,
    slices: impl Iterator<Item = &'a EndpointSlice>,
) -> Instances {
    let mut found = Vec::new();
    for slice in slices.filter(|slice| slice.problem().is_none()) {
        found.extend(
            slice.endpoints.iter().flatten().filter_map(|it| slice.instance(namespace, it)),
        );
    }
    let is_ipv6 = |instance: &Instance| instance.def.address.contains(':');
    found.sort_by_key(|(_, it)| (is_ipv6(it), !it.is_ready));
    let (mut all, mut first_ids) = (Instances::new(), BTreeMap::new());
    for (key, new) in found {
        match all.get_mut(first_ids.entry(key).or_insert(new.def.id.clone())) {
            Some(first) if is_ipv6(&new) && !is_ipv6(first) => {
                let tagged =
                    TaggedAddress { address: new.def.address.to_string(), port: new.def.port };
                first.def.tagged_addresses.insert("lan_ipv6".to_owned(), tagged);
            }
            _ => _ = all.entry(new.def.id.clone()).or_insert(new),
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn slice(address: &str, port_label: Option<&str>) -> EndpointSlice {
        let mut slice = json!({
            "metadata": { "labels": { SERVICE_LABEL: "db", OWNER_LABEL: "pg" } },
            "ports": [{ "name": "sql", "port": 1 }, { "name": "metrics", "port": 2 }],
            "endpoints": [{ "addresses": [address], "targetRef": { "name": "a" } }],
        });
        if let Some(name) = port_label {
            slice["metadata"]["labels"][PORT_LABEL] = name.into();
        }
        serde_json::from_value(slice).unwrap()
    }

    #[test]
    fn a_label_selects_the_default_port() {
        for (label, port) in
            [(None, Some(2)), (Some("sql"), Some(1)), (Some("1"), Some(1)), (Some("sequel"), None)]
        {
            let slice = slice("127.0.0.1", label);
            let first = instances("prod", [&slice].into_iter()).pop_first();
            assert_eq!(first.map(|(_, it)| it.def.port), port);
            assert_eq!(slice.problem().is_some(), port.is_none());
        }
    }

    #[test]
    fn conditions_mean_what_the_api_specifies() {
        let (ready, draining, unready) = ((true, false), (false, true), (false, false));
        for (conditions, expected) in [
            (json!({}), ready),
            (json!({ "ready": false }), unready),
            (json!({ "ready": false, "terminating": true }), draining),
            (json!({ "ready": false, "serving": true, "terminating": true }), draining),
            (json!({ "ready": false, "serving": false, "terminating": true }), unready),
            // With `publishNotReadyAddresses`.
            (json!({ "ready": true, "serving": false, "terminating": false }), ready),
            (json!({ "ready": true, "serving": true, "terminating": true }), ready),
            (json!({ "ready": true, "serving": false, "terminating": true }), ready),
        ] {
            let slice = json!({
                "metadata": { "labels": { SERVICE_LABEL: "db" } },
                "endpoints": [{ "addresses": ["127.0.0.1"], "conditions": conditions }],
            });
            let slice: EndpointSlice = serde_json::from_value(slice).unwrap();
            let (_, instance) = instances("prod", [&slice].into_iter()).pop_first().unwrap();
            assert_eq!((instance.is_ready, instance.is_draining), expected, "{conditions}");
        }
    }

    #[test]
    fn a_dual_stack_pod_is_one_instance() {
        for addresses in [["127.0.0.1", "::1"], ["::1", "127.0.0.1"]] {
            let all = instances("prod", addresses.map(|it| slice(it, None)).iter());
            assert_eq!(all.len(), 1);
            let tagged = all["pg.prod.127.0.0.1.a"].def.tagged_addresses.get("lan_ipv6");
            assert_eq!(tagged.unwrap().address, "::1");
        }
    }

    #[test]
    fn the_id_of_a_pod_does_not_depend_on_its_ports() {
        let pod = |name| json!({ "addresses": ["127.0.0.1"], "targetRef": { "name": name } });
        for port in [1, 2] {
            let slice = json!({
                "metadata": { "labels": { SERVICE_LABEL: "db", OWNER_LABEL: "pg" } },
                "ports": [{ "port": port }],
                "endpoints": [pod("a"), pod("b")],
            });
            let slice: EndpointSlice = serde_json::from_value(slice).unwrap();
            let ids: Vec<_> = instances("prod", [&slice].into_iter()).into_keys().collect();
            assert_eq!(ids, ["pg.prod.127.0.0.1.a".into(), "pg.prod.127.0.0.1.b".into()]);
        }
    }
}
