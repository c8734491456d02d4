//! Malformed queries: each gets the right error code, and nothing panics.

use hickory_proto::rr::RecordType::A;
use proptest::prelude::*;

use super::*;
use crate::Rcode;

fn hex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

/// Returns a header with the given counts, followed by `rest`.
fn packet(flags: &str, counts: &str, rest: &str) -> Vec<u8> {
    hex(&format!("1234{flags}{counts}{rest}"))
}

const FOO: &str = "03666f6f046e6f646506636f6e73756c00";
const ONE: &str = "0001000000000000";
const OPT: &str = "0000290200000000000000";

fn rcode(kind: ResponseKind) -> Option<Rcode> {
    match kind {
        ResponseKind::Answered { rcode, .. } => Some(rcode),
        ResponseKind::Forward { .. } | ResponseKind::Outside { .. } => None,
        ResponseKind::Silent => None,
    }
}

#[tokio::test(start_paused = true)]
async fn malformed_queries_get_the_right_rcode() {
    let mut fixture = Fixture::new(&Config::default()).await;
    let long_label = format!("40{}0000010001", "61".repeat(64));
    let long_name = format!("{}0000010001", format!("3f{}", "61".repeat(63)).repeat(4));
    for (title, packet, want) in [
        ("empty", Vec::new(), None),
        ("three bytes", hex("616263"), None),
        ("a response", packet("8100", ONE, &format!("{FOO}00010001")), None),
        ("no question", packet("0100", "0000000000000000", ""), Some(Rcode::FormErr)),
        ("a promised question", packet("0100", ONE, ""), Some(Rcode::FormErr)),
        (
            "two questions",
            packet("0100", "0002000000000000", &format!("{FOO}00010001{FOO}00010001")),
            Some(Rcode::FormErr),
        ),
        ("cut in the name", packet("0100", ONE, "03666f6f"), Some(Rcode::FormErr)),
        ("cut before the class", packet("0100", ONE, &format!("{FOO}0001")), Some(Rcode::FormErr)),
        (
            "trailing bytes",
            packet("0100", ONE, &format!("{FOO}0001000178797a")),
            Some(Rcode::NoError),
        ),
        ("a pointer", packet("0100", ONE, "c00c00010001"), Some(Rcode::FormErr)),
        ("a label of 64", packet("0100", ONE, &long_label), Some(Rcode::FormErr)),
        ("a name of more than 255", packet("0100", ONE, &long_name), Some(Rcode::FormErr)),
        (
            "high bytes",
            packet("0100", ONE, "03fffefd046e6f646506636f6e73756c0000010001"),
            Some(Rcode::NxDomain),
        ),
        (
            "a dot in a label",
            packet("0100", ONE, "08666f6f2e6e6f646506636f6e73756c0000010001"),
            Some(Rcode::NxDomain),
        ),
        ("class 0", packet("0100", ONE, &format!("{FOO}00010000")), Some(Rcode::FormErr)),
        ("class CH", packet("0100", ONE, &format!("{FOO}00010003")), Some(Rcode::Refused)),
        ("class ANY", packet("0100", ONE, &format!("{FOO}000100ff")), Some(Rcode::Refused)),
        ("AXFR", packet("0100", ONE, &format!("{FOO}00fc0001")), Some(Rcode::NotImp)),
        ("NOTIFY", packet("2000", ONE, &format!("{FOO}00060001")), Some(Rcode::NotImp)),
        ("UPDATE", packet("2800", ONE, &format!("{FOO}00060001")), Some(Rcode::NotImp)),
        (
            "two OPT",
            packet("0100", "0001000000000002", &format!("{FOO}00010001{OPT}{OPT}")),
            Some(Rcode::FormErr),
        ),
        (
            "a cut OPT",
            packet("0100", "0001000000000001", &format!("{FOO}00010001000029020000000000")),
            Some(Rcode::FormErr),
        ),
        (
            "EDNS version 1",
            packet("0100", "0001000000000001", &format!("{FOO}000100010000290200000100000000")),
            Some(Rcode::BadVers),
        ),
    ] {
        let (kind, out) = fixture.raw(&packet, UDP);
        assert_eq!(rcode(kind), want, "{title}");
        let Some(want) = want else { continue };
        assert_eq!(out[..2], [0x12, 0x34], "{title}");
        let message = Message::from_vec(&out).unwrap();
        assert_eq!(u16::from(message.metadata.response_code), want as u16, "{title}");
        // The question isn't repeated if the packet is malformed or no query.
        let bare = want == Rcode::FormErr || ["NOTIFY", "UPDATE"].contains(&title);
        assert_eq!(message.queries.is_empty(), bare, "{title}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_answer_to_an_opt_has_one() {
    let mut fixture = Fixture::new(&Config::default()).await;
    for name in ["web.service.consul.", "nope.consul.", "example.com."] {
        let reply = fixture.ask_by(&query(name, A, Some(900)), UDP);
        assert_eq!(reply.message.edns.map(|edns| edns.max_payload()), Some(900));
        assert!(fixture.ask_by(&query(name, A, None), UDP).message.edns.is_none());
    }
    // The subnet is returned with scope 0.
    let subnet = "000029040000000000000b0008000700011800c00002";
    let asked = packet("0100", "0001000000000001", &format!("{FOO}00010001{subnet}"));
    let (_, out) = fixture.raw(&asked, UDP);
    assert!(out.ends_with(&hex(subnet)), "{out:02x?}");
    // The answer to a prepared query is for that subnet only, whether the query exists or not.
    for name in [
        "\x04nope\x05query\x06consul",
        "\x04nope\x05query\x03dc1\x06consul",
        "\x04nope\x05query\x03dc1\x02dc\x06consul",
    ] {
        let name: String = name.bytes().map(|byte| format!("{byte:02x}")).collect();
        let rest = format!("{name}0000010001{subnet}");
        let (_, out) = fixture.raw(&packet("0100", "0001000000000001", &rest), UDP);
        let narrow = subnet.replace("00011800", "00011818");
        assert!(out.ends_with(&hex(&narrow)), "{out:02x?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_malformed_subnet_is_not_repeated() {
    let mut fixture = Fixture::new(&Config::default()).await;
    for (subnet, is_valid) in [
        ("00010000", true),
        ("00021100200180", true),
        ("63000000000000", false),
        ("00012000c00002", false),
        ("00010800c00002", false),
        ("00012800c000020101", false),
    ] {
        let len = subnet.len() / 2;
        let rest = format!("{FOO}00010001000029040000000000{:04x}0008{len:04x}{subnet}", len + 4);
        let (_, out) = fixture.raw(&packet("0100", "0001000000000001", &rest), UDP);
        assert_eq!(out.ends_with(&hex(&format!("0008{len:04x}{subnet}"))), is_valid, "{subnet}");
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let mut fixture = Fixture::empty(&Config::default());
        let (kind, out) = fixture.raw(&bytes, UDP);
        if kind != ResponseKind::Silent {
            prop_assert!(Message::from_vec(&out).is_ok());
        }
    }

    #[test]
    fn damaged_queries_do_not_panic(
        at in 0_usize..60,
        byte: u8,
        cut in 12_usize..60,
        name in "[a-z0-9_]{1,6}(\\.[a-z0-9_]{1,6}){0,4}",
    ) {
        let mut fixture = Fixture::empty(&Config::default());
        let mut packet = query(&format!("{name}.service.consul."), A, Some(1232));
        let (at, cut) = (at % packet.len(), cut.min(packet.len()));
        packet[at] = byte;
        for packet in [packet.as_slice(), &packet[..cut]] {
            let (kind, out) = fixture.raw(packet, UDP);
            if kind != ResponseKind::Silent {
                prop_assert!(Message::from_vec(&out).is_ok());
                prop_assert!(out.len() <= 65_467);
            }
        }
    }
}
