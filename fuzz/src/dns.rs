//! DNS queries, and the answers of other servers. hickory must be able to read every response.

use std::sync::{Arc, LazyLock};

use hickory_proto::op::{Edns, Message, OpCode, Query};
use hickory_proto::rr::rdata::{A, CNAME, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use remora_dns::fuzzing::forward_answer;
use remora_dns::{Channel, Config, Responder, ResponseKind, StateAge, Zone};

use super::sample_state::{STATE, agent};
use super::{SEPARATOR, Target, split_part};

pub const QUERY: Target = Target {
    name: "dns_query",
    run: answer_query,
    seeds: query_seeds,
    words: "\x07service \x04node \x05query \x04addr \x03dc1 \x02dc \x04_tcp \x06consul\0 \
            \x03ip6\x04arpa\0 \0\x08\0\x07\0\x01\x18\0\x0a\0\0",
};

pub const FORWARD: Target =
    Target { name: "dns_forward", run: forward, seeds: forward_seeds, words: "" };

const MAX_UDP: usize = 1232;
const UDP: Channel = Channel::Udp { most: MAX_UDP };

static ZONE: LazyLock<Arc<Zone>> =
    LazyLock::new(|| Arc::new(Config::default().zone(agent()).unwrap()));

fn answer_query(packet: &[u8]) -> Option<()> {
    let mut responder = Responder::new(ZONE.clone());
    let mut rng = SmallRng::seed_from_u64(1);
    let mut response = Vec::new();
    // The second answer comes from the cache.
    for (state, channel) in
        [(StateAge::Current(&STATE), UDP), (StateAge::Stale(&STATE), Channel::Tcp)]
    {
        let kind = responder.answer(packet, state, channel, &mut rng, &mut response);
        if kind == ResponseKind::Silent {
            return None;
        }
        check_response(packet, channel, &response);
    }
    if !Responder::write_truncated(packet, &mut response) {
        return None;
    }
    assert!(response.len() <= packet.len(), "a rate-limited response amplifies the query");
    check_response(packet, UDP, &response);
    Some(())
}

fn forward(input: &[u8]) -> Option<()> {
    let (query, answer) = split_part(input);
    let answer = Message::from_vec(answer).ok()?;
    // The client of the name servers ignores these.
    if answer.metadata.op_code != OpCode::Query {
        return None;
    }
    for channel in [UDP, Channel::Tcp] {
        check_response(query, channel, &forward_answer(query, channel, answer.clone())?);
    }
    Some(())
}

fn check_response(query: &[u8], channel: Channel, response: &[u8]) {
    let message = Message::from_vec(response).expect("the response is malformed");
    assert_eq!(response[..2], query[..2], "the id differs");
    if channel == UDP {
        assert!(response.len() <= if message.edns.is_some() { MAX_UDP } else { 512 });
    }
    if let (Ok(query), [question]) = (Message::from_vec(query), message.queries.as_slice()) {
        assert_eq!(query.queries.first(), Some(question));
    }
}

fn query(name: &str, rtype: RecordType) -> Message {
    let mut message = Message::query();
    message.metadata.id = 1;
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), rtype));
    message
}

fn query_seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (name, rtype) in [
        ("web.service.consul.", RecordType::A),
        ("v1.2.web.service.dc1.remora.", RecordType::AAAA),
        ("_web._tcp.service.consul.", RecordType::SRV),
        ("db.service.consul.", RecordType::ANY),
        ("alias.service.consul.", RecordType::SRV),
        ("foo.node.consul.", RecordType::TXT),
        ("geo-web.query.consul.", RecordType::SRV),
        ("0a000001.addr.consul.", RecordType::A),
        ("1.0.0.10.in-addr.arpa.", RecordType::PTR),
        ("8.b.d.0.1.0.0.2.ip6.arpa.", RecordType::PTR),
        ("consul.", RecordType::SOA),
        ("consul.", RecordType::NS),
        ("example.", RecordType::A),
    ] {
        let mut message = query(name, rtype);
        seeds.push(message.to_vec().unwrap());
        message.set_edns(Edns::new());
        seeds.push(message.to_vec().unwrap());
    }
    seeds
}

fn forward_seeds() -> Vec<Vec<u8>> {
    let name = Name::from_ascii("www.example.").unwrap();
    let host = Name::from_ascii("host.example.").unwrap();
    let records = [
        RData::A(A::new(192, 0, 2, 1)),
        RData::CNAME(CNAME(host.clone())),
        RData::SRV(SRV::new(1, 1, 80, host.clone())),
        RData::TXT(TXT::try_new([[b'x'; 250]].into_iter()).expect("it fits into a record")),
    ];
    let seed = |data: RData| {
        let question = query("www.example.", data.record_type());
        let mut answer = question.clone();
        answer.answers.push(Record::from_rdata(name.clone(), 60, data.clone()));
        answer.additionals.push(Record::from_rdata(host.clone(), 60, data));
        [question.to_vec().unwrap(), answer.to_vec().unwrap()].join(SEPARATOR)
    };
    records.into_iter().map(seed).collect()
}
