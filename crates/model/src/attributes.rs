//! Attributes of instances and nodes that were added after the storage format was fixed: named
//! ports, a locality, a unix socket, a kind.
//!
//! Agents of all releases replicate the same log, so a stored form never changes. These attributes
//! are stored in the metadata, under keys that Consul reserves for itself. An older agent keeps
//! them too.

use super::{ServiceDef, SortedMap};

const PORTS: &str = "consul-ports";
const REGION: &str = "consul-locality-region";
const ZONE: &str = "consul-locality-zone";
const SOCKET_PATH: &str = "consul-socket-path";
const KIND: &str = "consul-kind";
/// On the node of a linked datacenter: the id of the cluster that it was read from.
pub const ORIGIN: &str = "consul-cluster";

/// The metadata of an instance or a node.
pub type Meta = SortedMap<String>;

/// One of several ports of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPort {
    pub name: String,
    pub port: u16,
    /// The port for clients that name none. It equals `ServiceDef::port`.
    pub default: bool,
}

/// The location of an instance or a node, in the terms of its cloud.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Locality<'a> {
    pub region: &'a str,
    /// Within the region; may be empty.
    pub zone: &'a str,
}

impl<'a> Locality<'a> {
    /// Reads the locality from metadata. Returns `None` if no region is set.
    pub fn of(meta: &'a Meta) -> Option<Locality<'a>> {
        let text = |key| meta.get(key).map_or("", String::as_str);
        let locality = Locality { region: text(REGION), zone: text(ZONE) };
        (!locality.region.is_empty()).then_some(locality)
    }

    /// Stores the locality in metadata.
    pub fn put(self, meta: &mut Meta) {
        put(meta, REGION, self.region.to_owned());
        put(meta, ZONE, self.zone.to_owned());
    }
}

/// Returns the metadata that a client gave, without the attributes.
pub fn given_meta(meta: &Meta) -> impl Iterator<Item = (&String, &String)> {
    let attributes = [PORTS, REGION, ZONE, SOCKET_PATH, KIND, ORIGIN];
    meta.iter().filter(move |(key, _)| !attributes.contains(&key.as_str()))
}

fn put(meta: &mut Meta, key: &str, value: String) {
    match value.is_empty() {
        true => meta.remove(key),
        false => meta.insert(key.to_owned(), value),
    }
}

impl ServiceDef {
    /// Returns the named ports. There are none if the instance has one port, or no port.
    pub fn ports(&self) -> Vec<NamedPort> {
        let lines = self.meta.get(PORTS).into_iter().flat_map(|ports| ports.lines());
        let port = |line: &str| {
            let (number, name) = line.split_once(' ')?;
            let default = number.ends_with('*');
            let number = number.strip_suffix('*').unwrap_or(number);
            Some(NamedPort { name: name.to_owned(), port: number.parse().ok()?, default })
        };
        lines.filter_map(port).collect()
    }

    /// Stores the named ports. The default one becomes the instance's port. Names must not contain
    /// line breaks.
    pub fn set_ports(&mut self, ports: &[NamedPort]) {
        if let Some(default) = ports.iter().find(|port| port.default) {
            self.port = default.port.into();
        }
        let line = |NamedPort { name, port, default }: &NamedPort| {
            format!("{port}{} {name}", if *default { "*" } else { "" })
        };
        put(&mut self.meta, PORTS, ports.iter().map(line).collect::<Vec<_>>().join("\n"));
    }

    /// Returns the path of the unix socket that the instance listens on, or an empty string.
    pub fn socket_path(&self) -> &str {
        self.meta.get(SOCKET_PATH).map_or("", String::as_str)
    }

    /// Returns Consul's `Kind`, which has no effect. Nomad registers again until it is returned.
    pub fn kind(&self) -> &str {
        self.meta.get(KIND).map_or("", String::as_str)
    }

    pub fn set_kind(&mut self, kind: String) {
        put(&mut self.meta, KIND, kind);
    }

    pub fn set_socket_path(&mut self, path: String) {
        put(&mut self.meta, SOCKET_PATH, path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_kept_beside_the_metadata() {
        let mut def = ServiceDef::new("web", "web");
        def.meta.insert("zone".to_owned(), "mine".to_owned());
        let port = |name: &str, port, default| NamedPort { name: name.to_owned(), port, default };
        let ports = [port("metrics", 9090, false), port("http api", 8080, true)];
        def.set_ports(&ports);
        def.set_socket_path("/run/web.sock".to_owned());
        let locality = Locality { region: "eu-1", zone: "a" };
        locality.put(&mut def.meta);
        assert_eq!((def.ports(), def.port), (ports.to_vec(), 8080));
        assert_eq!(def.socket_path(), "/run/web.sock");
        assert_eq!(Locality::of(&def.meta), Some(locality));
        let given: Vec<_> = given_meta(&def.meta).map(|(key, _)| key.as_str()).collect();
        assert_eq!(given, ["zone"]);
        def.set_ports(&[]);
        def.set_socket_path(String::new());
        Locality { region: "", zone: "" }.put(&mut def.meta);
        assert_eq!(def.meta.len(), 1);
    }
}
