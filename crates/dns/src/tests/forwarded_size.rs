//! Compression and truncation of forwarded answers.

use std::net::Ipv4Addr;

use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::{CNAME, MX, NS, PTR, SOA, SRV};

use super::*;
use crate::forward_response::response_for;
use crate::parse::parse;

fn host(nth: u8) -> Name {
    Name::from_ascii(format!("h{nth}.a-rather-long-zone.example.test.")).unwrap()
}

fn addresses(owner: u8, count: u8) -> Vec<Record> {
    let data = |nth| RData::A(Ipv4Addr::new(192, 0, 2, nth).into());
    (0..count).map(|nth| Record::from_rdata(host(owner), 60, data(nth))).collect()
}

fn single(data: RData) -> Vec<Record> {
    vec![Record::from_rdata(host(0), 60, data)]
}

fn soa() -> Vec<Record> {
    single(RData::SOA(SOA::new(host(1), host(2), 1, 2, 3, 4, 5)))
}

/// Returns the source's response, and ours to a query in another case.
fn forwarded(sections: [Vec<Record>; 3], edns: Option<u16>) -> (Message, Vec<u8>) {
    let name = host(0).to_ascii();
    let mut source = Message::from_vec(&query(&name, RecordType::A, edns)).unwrap();
    [source.answers, source.authorities, source.additionals] = sections;
    let packet = query(&name.to_uppercase(), RecordType::A, edns);
    let channel = Channel::Udp { most: 4096 };
    let response = response_for(&parse(&packet).ok().unwrap(), channel, Some(source.clone()));
    (source, response)
}

#[test]
fn an_answer_is_no_larger_than_its_sources() {
    let alias = single(RData::CNAME(CNAME(host(1))));
    for sections in [
        [[alias.clone(), addresses(1, 200)].concat(), vec![], vec![]],
        [alias, soa(), vec![]],
        [single(RData::PTR(PTR(host(1)))), single(RData::NS(NS(host(2)))), addresses(2, 2)],
        [single(RData::MX(MX::new(1, host(1)))), vec![], addresses(1, 2)],
        [single(RData::SRV(SRV::new(1, 2, 3, host(1)))), vec![], addresses(1, 2)],
    ] {
        let (source, response) = forwarded(sections.clone(), Some(4096));
        assert!(response.len() <= source.to_vec().unwrap().len(), "{source}");
        let ours = Message::from_vec(&response).unwrap();
        assert_eq!([ours.answers, ours.authorities, ours.additionals], sections);
    }
}

#[test]
fn only_required_records_cause_truncation_and_no_other_set_is_partial() {
    let servers = (1..40).flat_map(|nth| single(RData::NS(NS(host(nth))))).collect();
    for (sections, counts, is_truncated) in [
        ([addresses(0, 1), vec![], addresses(1, 40)], [1, 0, 0], false),
        ([addresses(0, 1), servers, vec![]], [1, 0, 0], false),
        ([addresses(0, 40), vec![], vec![]], [28, 0, 0], true),
        ([addresses(0, 28), soa(), vec![]], [28, 0, 0], true),
    ] {
        let ours = Message::from_vec(&forwarded(sections, None).1).unwrap();
        assert_eq!([&ours.answers, &ours.authorities, &ours.additionals].map(Vec::len), counts);
        assert_eq!(ours.metadata.truncation, is_truncated, "{counts:?}");
    }
}
