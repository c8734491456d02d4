//! Named ports, locality and unix socket of a registration: decoding, validation and JSON.

use serde::{Deserialize, Serialize};

use remora_model::{Locality, Meta, ServiceDef, given_meta, limits};

use super::http::decode::{DecodeError, Fields};

/// The attributes as a client or a file gives them.
#[derive(Debug, Clone, Default)]
pub struct Attributes {
    pub ports: Vec<NamedPort>,
    pub locality: RawLocality,
    pub socket_path: String,
}

/// A port that has not been validated yet.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamedPort {
    name: String,
    port: i64,
    #[serde(default)]
    default: bool,
}

/// `Locality`, of an instance or a node.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RawLocality {
    region: String,
    zone: String,
}

impl Attributes {
    pub fn read(fields: &mut Fields) -> Result<Attributes, DecodeError> {
        let mut ports = Vec::new();
        for mut port in fields.objects(&["Ports"], "structs.ServicePort")? {
            ports.push(NamedPort {
                name: port.string(&["Name"])?,
                port: port.integer(&["Port"])?.unwrap_or_default(),
                default: port.boolean(&["Default"])?,
            });
            port.finish()?;
        }
        let locality = RawLocality::read(fields)?;
        Ok(Attributes { ports, locality, socket_path: fields.string(&["SocketPath"])? })
    }

    /// Validates the attributes and stores them in `def`. The error has Consul's text.
    pub fn put(self, def: &mut ServiceDef) -> Result<(), String> {
        self.locality.check()?;
        self.locality.put(&mut def.meta);
        def.set_socket_path(self.socket_path);
        if self.ports.is_empty() {
            return Ok(());
        }
        let ports = checked(self.ports)?;
        // A client that sends back a definition it has read gives both.
        let default = ports.iter().find(|port| port.default);
        if def.port != 0 && default.is_none_or(|default| i32::from(default.port) != def.port) {
            return Err("Cannot set both Port and Ports".to_owned());
        }
        def.set_ports(&ports);
        Ok(())
    }
}

impl RawLocality {
    pub fn read(fields: &mut Fields) -> Result<RawLocality, DecodeError> {
        let mut given = fields.object_or_empty(&["Locality"], "structs.Locality")?;
        let place =
            RawLocality { region: given.string(&["Region"])?, zone: given.string(&["Zone"])? };
        given.finish()?;
        Ok(place)
    }

    /// Returns Consul's text if a part is missing.
    pub fn check(&self) -> Result<(), String> {
        if self.region.is_empty() && !self.zone.is_empty() {
            return Err("zone cannot be set without region".to_owned());
        }
        Ok(())
    }

    pub fn put(&self, meta: &mut Meta) {
        Locality { region: &self.region, zone: &self.zone }.put(meta);
    }
}

fn checked(given: Vec<NamedPort>) -> Result<Vec<remora_model::NamedPort>, String> {
    if given.len() > limits::SERVICE_PORTS {
        return Err(format!("Ports: at most {} are allowed", limits::SERVICE_PORTS));
    }
    let mut ports: Vec<remora_model::NamedPort> = Vec::new();
    for NamedPort { name, port: number, default } in given {
        let Some(port) = u16::try_from(number).ok().filter(|port| *port != 0) else {
            return Err(format!("Ports.Port must be from 1 to 65535, not {number}"));
        };
        if name.trim().is_empty() {
            return Err("Ports.Name cannot be empty".to_owned());
        }
        if name.len() > limits::META_KEY || name.chars().any(char::is_control) {
            return Err(format!("Ports.Name {name:?} is not a valid port name"));
        }
        if ports.iter().any(|known| known.name == name) {
            return Err(format!("Ports.Name {name:?} has to be unique"));
        }
        if default && ports.iter().any(|known| known.default) {
            return Err("Only one port can be marked as default".to_owned());
        }
        ports.push(remora_model::NamedPort { name, port, default });
    }
    match &mut ports[..] {
        [only] => only.default = true,
        several if several.iter().all(|port| !port.default) => {
            return Err("One of the Ports must be marked as Default".to_owned());
        }
        _ => {}
    }
    Ok(ports)
}

/// A named port in a response.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct PortJson {
    name: String,
    port: u16,
    default: bool,
}

pub fn ports(def: &ServiceDef) -> Vec<PortJson> {
    let ports = def.ports().into_iter();
    ports.map(|port| PortJson { name: port.name, port: port.port, default: port.default }).collect()
}

/// A region and zone in a response.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct LocalityJson<'a> {
    region: &'a str,
    zone: &'a str,
}

impl<'a> LocalityJson<'a> {
    pub fn of(meta: &'a Meta) -> Option<LocalityJson<'a>> {
        Locality::of(meta).map(|Locality { region, zone }| LocalityJson { region, zone })
    }
}

/// The metadata that the client gave, without the attributes that are stored in it.
pub struct MetaJson<'a>(pub &'a Meta);

impl<'a> MetaJson<'a> {
    /// Returns `None`, which is encoded as `null`, if the client gave no metadata.
    pub fn if_set(meta: &'a Meta) -> Option<MetaJson<'a>> {
        given_meta(meta).next().is_some().then_some(MetaJson(meta))
    }
}

impl Serialize for MetaJson<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(given_meta(self.0))
    }
}
