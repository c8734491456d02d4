//! The selectors of each kind of row, and their types.

use remora_filter::{Fields, Kind};

use Kind::{Bool, Map, Number, Part, Parts, Text, Texts};

const WORDS: Kind = Map(&Text);
const ADDRESSES: Kind = Map(&Part(&[("Address", Text), ("Port", Number)]));
const WEIGHTS: Kind = Part(&[("Passing", Number), ("Warning", Number)]);
const PORTS: Kind = Parts(&[("Default", Bool), ("Name", Text), ("Port", Number)]);
const CONNECT: Kind = Part(&[("Native", Bool)]);
const MODE: Kind = Part(&[("Mode", Text)]);
/// Fields of the service mesh. Filters may use them, but they are never set.
const PROXY: Kind = Part(&[
    ("DestinationServiceID", Text),
    ("DestinationServiceName", Text),
    ("LocalServiceAddress", Text),
    ("LocalServicePort", Number),
    ("LocalServiceSocketPath", Text),
    ("MeshGateway", MODE),
    ("Mode", Text),
    ("TransparentProxy", Part(&[("DialedDirectly", Bool), ("OutboundListenerPort", Number)])),
    (
        "Upstreams",
        Parts(&[
            ("Datacenter", Text),
            ("DestinationName", Text),
            ("DestinationNamespace", Text),
            ("DestinationPartition", Text),
            ("DestinationPeer", Text),
            ("DestinationType", Text),
            ("LocalBindAddress", Text),
            ("LocalBindPort", Number),
            ("MeshGateway", MODE),
        ]),
    ),
]);

/// An instance of an agent or a node.
pub const SERVICE: Fields = &[
    ("Address", Text),
    ("Connect", CONNECT),
    ("EnableTagOverride", Bool),
    ("ID", Text),
    ("Kind", Text),
    ("Meta", WORDS),
    ("PeerName", Text),
    ("Port", Number),
    ("Ports", PORTS),
    ("Proxy", PROXY),
    ("Service", Text),
    ("SocketPath", Text),
    ("TaggedAddresses", ADDRESSES),
    ("Tags", Texts),
    ("Weights", WEIGHTS),
];

pub const CHECK: Fields = &[
    ("CheckID", Text),
    ("ExposedPort", Number),
    ("Interval", Text),
    ("Name", Text),
    ("Node", Text),
    ("Notes", Text),
    ("Output", Text),
    ("PeerName", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", Texts),
    ("Status", Text),
    ("Timeout", Text),
    ("Type", Text),
];

pub const NODE: Fields = &[
    ("Address", Text),
    ("Datacenter", Text),
    ("ID", Text),
    ("Meta", WORDS),
    ("Node", Text),
    ("PeerName", Text),
    ("TaggedAddresses", WORDS),
];

/// A row of `health/service`.
pub const HEALTH: Fields =
    &[("Checks", Parts(CHECK)), ("Node", Part(NODE)), ("Service", Part(SERVICE))];

/// A row of `catalog/service`.
pub const SERVICE_NODE: Fields = &[
    ("Address", Text),
    ("Datacenter", Text),
    ("ID", Text),
    ("Node", Text),
    ("NodeMeta", WORDS),
    ("PeerName", Text),
    ("ServiceAddress", Text),
    ("ServiceConnect", CONNECT),
    ("ServiceEnableTagOverride", Bool),
    ("ServiceID", Text),
    ("ServiceKind", Text),
    ("ServiceMeta", WORDS),
    ("ServiceName", Text),
    ("ServicePort", Number),
    ("ServicePorts", PORTS),
    ("ServiceProxy", PROXY),
    ("ServiceSocketPath", Text),
    ("ServiceTaggedAddresses", ADDRESSES),
    ("ServiceTags", Texts),
    ("ServiceWeights", WEIGHTS),
    ("TaggedAddresses", WORDS),
];

/// A row of `agent/members`.
pub const MEMBER: Fields = &[
    ("Addr", Text),
    ("DelegateCur", Number),
    ("DelegateMax", Number),
    ("DelegateMin", Number),
    ("Name", Text),
    ("Port", Number),
    ("ProtocolCur", Number),
    ("ProtocolMax", Number),
    ("ProtocolMin", Number),
    ("Status", Number),
    ("Tags", WORDS),
];
