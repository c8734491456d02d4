//! Translates EndpointSlices into instances. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;

use remora_model::{NamedPort, ServiceDef};

/// The label of a Service that names it in the catalog. Kubernetes copies it to the slices.
pub(crate) const SERVICE_LABEL: &str = "remora.io/service";
const OWNER_LABEL: &str = "kubernetes.io/service-name";
/// The key in an instance's metadata that marks it as synced.
pub const NAMESPACE_META: &str = "kubernetes-namespace";
/// The estimated memory of an instance, and of a string, without their text.
const INSTANCE_BYTES: usize = 256;
const STRING_BYTES: usize = 32;

/// An endpoint of a labelled Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    pub def: ServiceDef,
    pub is_ready: bool,
}

/// Instances by id.
pub type Instances = BTreeMap<Arc<str>, Instance>;

#[derive(Deserialize)]
pub(crate) struct EndpointSlice {
    pub metadata: Metadata,
    endpoints: Option<Vec<Endpoint>>,
    ports: Option<Vec<Port>>,
}

/// The metadata of an object or of a list.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub name: String,
    pub resource_version: String,
    pub r#continue: String,
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Endpoint {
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
    terminating: Option<bool>,
}

#[derive(Deserialize)]
struct Port {
    name: Option<String>,
    port: Option<u16>,
}

fn strings_size<'a>(strings: impl IntoIterator<Item = &'a String>) -> usize {
    strings.into_iter().map(|text| STRING_BYTES + text.len()).sum()
}

impl EndpointSlice {
    /// Estimates the memory of the slice and its instances, each of which copies its names and ports.
    pub(crate) fn expanded_size(&self) -> usize {
        let Metadata { name, labels, resource_version, r#continue } = &self.metadata;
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

    fn instance(&self, namespace: &str, endpoint: &Endpoint) -> Option<Instance> {
        let Metadata { name, labels, .. } = &self.metadata;
        let address = endpoint.addresses.first()?;
        let (owner, ports) = (labels.get(OWNER_LABEL).unwrap_or(name), self.ports());
        // Pods in the host's network share an address. Unlike the port, a pod's name never changes.
        let suffix = match &endpoint.target_ref {
            Some(target) if !target.name.is_empty() => target.name.clone(),
            _ => ports.first().map_or(0, |it| it.port).to_string(),
        };
        let id = format!("{owner}.{namespace}.{address}.{suffix}");
        let mut def = ServiceDef::new(&id, labels.get(SERVICE_LABEL)?);
        def.address = address.as_str().into();
        def.meta.insert(NAMESPACE_META.to_owned(), namespace.to_owned());
        match ports.as_slice() {
            [] => {}
            [only] if only.name.is_empty() => def.port = only.port.into(),
            ports => def.set_ports(ports),
        }
        let Conditions { ready, terminating } = endpoint.conditions;
        Some(Instance { def, is_ready: ready != Some(false) && terminating != Some(true) })
    }

    /// The first port by name is the default, because Kubernetes does not keep their order.
    fn ports(&self) -> Vec<NamedPort> {
        let ports = self.ports.iter().flatten();
        let ports: BTreeMap<_, _> =
            ports.filter_map(|it| Some((it.name.clone().unwrap_or_default(), it.port?))).collect();
        let ports = ports.into_iter().enumerate();
        ports.map(|(i, (name, port))| NamedPort { name, port, default: i == 0 }).collect()
    }
}

/// Returns one instance per Service and endpoint. An endpoint is in two slices while it moves, and
/// the ready one counts then.
pub(crate) fn instances<'a>(
    namespace: &str,
    slices: impl Iterator<Item = &'a EndpointSlice>,
) -> Instances {
    let mut all = Instances::new();
    for slice in slices {
        for new in slice.endpoints.iter().flatten().filter_map(|it| slice.instance(namespace, it)) {
            if all.get(&new.def.id).is_none_or(|known| !known.is_ready) {
                all.insert(new.def.id.clone(), new);
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
