//! Tests of DNS answers: a small catalog, and hickory to parse the answers.

mod acl;
mod aliases;
mod forms;
mod forwarded_size;
mod forwarding;
mod freshness;
mod limits;
mod malformed;
mod names;
mod parsing;
mod serving;

use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, Query};
use hickory_proto::rr::{Name, Record, RecordType};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use remora_cluster::Cluster;
use remora_model::{CheckDef, CheckKind, Folded, Health, NodeName, ServiceDef, Source, Weights};
use remora_state::{CatalogOp, Command, NodeDef, Outcome, QueryDef};

use super::{Channel, Config, Responder, ResponseKind, StateAge};

const UDP: Channel = Channel::Udp { most: 65_467 };

struct Fixture {
    cluster: Cluster,
    responder: Responder,
    rng: SmallRng,
}

fn node(name: &str, address: &str) -> NodeDef {
    NodeDef {
        name: name.into(),
        agent: None,
        uuid: Box::default(),
        address: address.into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(10),
    }
}

fn service(id: &str, name: &str, port: i32) -> ServiceDef {
    ServiceDef { port, ..ServiceDef::new(id, name) }
}

/// Returns the node of the agent that answers.
fn agent() -> NodeName {
    NodeName::new("n1").unwrap()
}

impl Fixture {
    fn empty(config: &Config) -> Fixture {
        let zone = Arc::new(config.zone(agent()).unwrap());
        let cluster = Cluster::solo(agent());
        Fixture { cluster, responder: Responder::new(zone), rng: SmallRng::seed_from_u64(7) }
    }

    /// Creates the nodes `foo` and `bar` with one instance of `web` each, tagged `v1` and `v1.2`.
    async fn new(config: &Config) -> Fixture {
        let fixture = Fixture::empty(config);
        fixture.node("foo", "10.0.0.1").await;
        fixture.node("bar", "10.0.0.2").await;
        for (at, tag, port) in [("foo", "v1", 8080), ("bar", "v1.2", 8081)] {
            let mut def = service("web", "web", port);
            def.tags = vec![tag.into()];
            fixture.instance(at, def).await;
        }
        fixture
    }

    async fn ops(&self, ops: Vec<CatalogOp>) {
        let outcome = self.cluster.propose(Command::Catalog(ops)).await.unwrap();
        assert_eq!(outcome, Outcome::Done);
    }

    async fn node(&self, name: &str, address: &str) {
        self.ops(vec![CatalogOp::PutNode(node(name, address))]).await;
    }

    async fn instance(&self, node: &str, def: ServiceDef) {
        let node = Folded::new(node);
        self.ops(vec![CatalogOp::PutInstance { node, def, source: Source::Catalog }]).await;
    }

    async fn health(&self, node: &str, id: &str, status: Health) {
        let mut def = CheckDef::new(&format!("check-{id}"), "check", CheckKind::Static);
        def.service_id = (!id.is_empty()).then(|| id.into());
        let (node, output, source) = (Folded::new(node), String::new(), Source::Catalog);
        self.ops(vec![CatalogOp::PutCheck { node, def, status, output, source }]).await;
    }

    async fn query(&self, def: QueryDef) {
        let put = Command::QueryPut { def, new: true };
        self.cluster.propose(put).await.unwrap();
    }

    fn raw(&mut self, packet: &[u8], channel: Channel) -> (ResponseKind, Vec<u8>) {
        let state = self.cluster.snapshot();
        let mut out = vec![1, 2, 3];
        let state_age = StateAge::Current(&state);
        let kind = self.responder.answer(packet, state_age, channel, &mut self.rng, &mut out);
        (kind, out)
    }

    fn ask_by(&mut self, packet: &[u8], channel: Channel) -> Reply {
        let (kind, out) = self.raw(packet, channel);
        assert_ne!(kind, ResponseKind::Silent);
        Reply { message: Message::from_vec(&out).unwrap(), size: out.len() }
    }

    /// Queries over UDP, with an EDNS size that is large enough for any answer.
    fn ask(&mut self, name: &str, rtype: RecordType) -> Reply {
        self.ask_by(&query(name, rtype, Some(65_000)), UDP)
    }
}

fn query(name: &str, rtype: RecordType, edns: Option<u16>) -> Vec<u8> {
    let mut message = Message::query();
    message.metadata.id = 0x1234;
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), rtype));
    if let Some(size) = edns {
        let mut edns = Edns::new();
        edns.set_max_payload(size);
        message.set_edns(edns);
    }
    message.to_vec().unwrap()
}

struct Reply {
    message: Message,
    size: usize,
}

fn lines(records: &[Record]) -> Vec<String> {
    let mut lines: Vec<String> = records.iter().map(Record::to_string).collect();
    lines.sort();
    lines
}

impl Reply {
    fn rcode(&self) -> String {
        format!("{:?}", self.message.metadata.response_code)
    }

    fn answers(&self) -> Vec<String> {
        lines(&self.message.answers)
    }

    fn authorities(&self) -> Vec<String> {
        lines(&self.message.authorities)
    }

    fn additionals(&self) -> Vec<String> {
        lines(&self.message.additionals)
    }

    /// Asserts that the name doesn't exist, with the SOA for negative caching.
    fn assert_absent(&self) {
        assert_eq!(self.rcode(), "NXDomain");
        self.assert_soa_only();
    }

    /// Asserts that the name exists, but not the type.
    fn assert_no_data(&self) {
        assert_eq!(self.rcode(), "NoError");
        self.assert_soa_only();
    }

    fn assert_soa_only(&self) {
        assert!(self.message.answers.is_empty(), "{:?}", self.answers());
        assert!(self.message.metadata.authoritative);
        let [soa] = self.message.authorities.as_slice() else {
            panic!("{:?}", self.authorities());
        };
        assert_eq!(soa.record_type(), RecordType::SOA);
        let owner = &soa.name;
        assert!(owner.zone_of(&self.message.queries[0].name), "{owner}");
    }
}

fn weighing(passing: u16, warning: u16) -> Weights {
    Weights { passing, warning }
}
