//! The fields of each kind of row that filters can use.

use remora_filter::{Datum, Row};
use remora_model::ServiceDef;
use remora_state::{CheckRow, InstanceRow, InstanceView, NodeRow, State};

use crate::row_json::{interval_and_timeout, node_and_instance};

/// An instance as agents, and the nodes of the catalog, show it.
pub struct Service<'a>(pub &'a InstanceRow);

impl Row for Service<'_> {
    fn field(&self, name: &str) -> Datum<'_> {
        let def = &self.0.def;
        match name {
            "Service" => Datum::Text(&def.name),
            // `catalog/service` shows the same fields under longer names.
            _ => of_service(def, name),
        }
    }
}

/// The fields of the service mesh, which are all unset.
struct Proxy;

impl Row for Proxy {
    fn field(&self, name: &str) -> Datum<'_> {
        match name {
            "Upstreams" => Datum::Parts(Vec::new()),
            _ => Datum::Nothing,
        }
    }
}

fn of_service<'a>(def: &'a ServiceDef, name: &str) -> Datum<'a> {
    match name {
        "ID" => Datum::Text(&def.id),
        "Name" => Datum::Text(&def.name),
        "Address" => Datum::Text(&def.address),
        "EnableTagOverride" => Datum::Bool(def.enable_tag_override),
        "Meta" => Datum::TextMap(&def.meta),
        "Port" => Datum::Number(def.port.into()),
        "Ports" => {
            Datum::Parts(def.ports().into_iter().map(|port| Box::new(Port(port)) as _).collect())
        }
        "SocketPath" => Datum::Text(def.socket_path()),
        "TaggedAddresses" => Datum::Addresses(&def.tagged_addresses),
        "Tags" => Datum::Texts(&def.tags),
        "Weights" => Datum::Part(Box::new(Weights(def.weights))),
        "Proxy" => Datum::Part(Box::new(Proxy)),
        _ => Datum::Nothing,
    }
}

struct Port(remora_model::NamedPort);

impl Row for Port {
    fn field(&self, name: &str) -> Datum<'_> {
        match name {
            "Name" => Datum::Text(&self.0.name),
            "Port" => Datum::Number(self.0.port.into()),
            "Default" => Datum::Bool(self.0.default),
            _ => Datum::Nothing,
        }
    }
}

struct Weights(remora_model::Weights);

impl Row for Weights {
    fn field(&self, name: &str) -> Datum<'_> {
        match name {
            "Passing" => Datum::Number(self.0.passing.into()),
            "Warning" => Datum::Number(self.0.warning.into()),
            _ => Datum::Nothing,
        }
    }
}

/// A row of `catalog/nodes`.
pub struct Node<'a> {
    pub row: &'a NodeRow,
    pub datacenter: &'a str,
}

impl Row for Node<'_> {
    fn field(&self, name: &str) -> Datum<'_> {
        of_node(self.row, self.datacenter, name)
    }
}

fn of_node<'a>(row: &'a NodeRow, datacenter: &'a str, name: &str) -> Datum<'a> {
    let def = &row.def;
    match name {
        "ID" => Datum::Text(&def.uuid),
        "Node" => Datum::Text(&def.name),
        "Address" => Datum::Text(&def.address),
        "Datacenter" => Datum::Text(datacenter),
        "Meta" => Datum::TextMap(&def.meta),
        "TaggedAddresses" => Datum::NodeAddresses(&def.tagged_addresses),
        _ => Datum::Nothing,
    }
}

/// A check with the name of its node and the instance that it belongs to.
pub struct Check<'a> {
    row: &'a CheckRow,
    node: &'a str,
    instance: Option<&'a ServiceDef>,
    interval: String,
    timeout: String,
}

impl<'a> Check<'a> {
    pub fn new(row: &'a CheckRow, node: &'a str, instance: Option<&'a ServiceDef>) -> Check<'a> {
        let (interval, timeout) = interval_and_timeout(&row.def);
        Check { row, node, instance, interval, timeout }
    }

    fn boxed(self) -> Box<dyn Row + 'a> {
        Box::new(self)
    }

    /// Looks up the node and the instance of the check.
    pub fn of(state: &'a State, row: &'a CheckRow) -> Check<'a> {
        let (node, instance) = node_and_instance(state, row);
        Check::new(row, node, instance)
    }
}

impl Row for Check<'_> {
    fn field(&self, name: &str) -> Datum<'_> {
        let def = &self.row.def;
        match name {
            "Node" => Datum::Text(self.node),
            "CheckID" => Datum::Text(&def.id),
            "Name" => Datum::Text(&def.name),
            "Notes" => Datum::Text(&def.notes),
            "Output" => Datum::Text(&self.row.output),
            "Status" => Datum::Text(self.row.status.as_str()),
            "Type" => Datum::Text(def.type_name()),
            "Interval" => Datum::Text(&self.interval),
            "Timeout" => Datum::Text(&self.timeout),
            "ServiceID" => Datum::Text(def.service_id.as_deref().unwrap_or_default()),
            "ServiceName" => Datum::Text(self.instance.map_or("", |def| &def.name)),
            "ServiceTags" => Datum::Texts(self.instance.map_or(&[], |def| &def.tags)),
            _ => Datum::Nothing,
        }
    }
}

/// A row of `health/service`.
pub struct Instance<'a> {
    pub view: &'a InstanceView<'a>,
    pub datacenter: &'a str,
}

impl Row for Instance<'_> {
    fn field(&self, name: &str) -> Datum<'_> {
        let InstanceView { instance, node, node_checks, checks } = *self.view;
        match name {
            "Node" => Datum::Part(Box::new(Node { row: node, datacenter: self.datacenter })),
            "Service" => Datum::Part(Box::new(Service(instance))),
            "Checks" => {
                let (node, def) = (&*node.def.name, Some(&*instance.def));
                let of_node = node_checks.iter().map(|row| Check::new(row, node, None).boxed());
                let own = checks.iter().map(|row| Check::new(row, node, def).boxed());
                Datum::Parts(of_node.chain(own).collect())
            }
            _ => Datum::Nothing,
        }
    }
}

/// A row of `catalog/service`.
pub struct ServiceNode<'a> {
    pub instance: &'a InstanceRow,
    pub node: &'a NodeRow,
    pub datacenter: &'a str,
}

impl Row for ServiceNode<'_> {
    fn field(&self, name: &str) -> Datum<'_> {
        match name.strip_prefix("Service") {
            Some(name) => of_service(&self.instance.def, name),
            None if name == "NodeMeta" => Datum::TextMap(&self.node.def.meta),
            None => of_node(self.node, self.datacenter, name),
        }
    }
}
