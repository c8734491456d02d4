//! DNS with ACLs enabled: what is shown, and refusals that do not reveal whether a name exists.

use hickory_proto::rr::RecordType::{A, NS, PTR, SOA, SRV, TXT};

use remora_access::{
    ANONYMOUS, AclCommand as C, AclTokenPut, DefaultPolicy, Links, PolicyPut, SecretId,
};
use remora_cluster::OwnToken;
use remora_model::{AclId, QueryId};
use remora_state::{QueryTarget, QueryTemplate};

use super::serving::{framed, over_udp, read, started};
use super::*;

const SECRET: &str = "00000007-2222-3333-4444-555555555555";

impl Fixture {
    async fn acl(&self, command: C) {
        let outcome = self.cluster.propose(Command::Acl(command)).await;
        assert!(matches!(outcome, Ok(Outcome::Done | Outcome::Acl(_))), "{outcome:?}");
    }

    /// Enables ACLs, with a token `SECRET` that has these rules.
    async fn enable_acls(&self, default: DefaultPolicy, rules: &str) {
        self.acl(C::Enable { default, created: 0 }).await;
        self.rules(true, rules).await;
        self.token(AclId(71), Some(SecretId::Open(SECRET.into()))).await;
    }

    /// Adds a token with the policy that `rules` sets.
    async fn token(&self, accessor: AclId, secret: Option<SecretId>) {
        self.acl(C::TokenPut(AclTokenPut {
            links: Links { policies: vec![AclId(70)], ..Links::default() },
            ..AclTokenPut::new(accessor, secret)
        }))
        .await;
    }

    async fn rules(&self, new: bool, rules: &str) {
        let put = PolicyPut::made(AclId(70), "of-dns", rules);
        self.acl(C::PolicyPut(PolicyPut { new, ..put })).await;
    }

    /// Queries with that token; an empty one stands for none.
    fn ask_as(&mut self, token: &str, name: &str, rtype: RecordType) -> Reply {
        self.cluster.set_own_token(OwnToken::Dns, token);
        let caller = self.cluster.own_token_caller(OwnToken::Dns);
        self.responder.set_caller(&self.cluster.snapshot(), || caller);
        self.ask(name, rtype)
    }

    async fn finds(&self, id: u128, name: &str, service: &str) {
        self.finds_by(id, name, service, "").await;
    }

    async fn finds_by(&self, id: u128, name: &str, service: &str, secret: &str) {
        let digest = || remora_identity::digest_of_secret(secret).to_string();
        let token = if secret.is_empty() { String::new() } else { digest() };
        let target = QueryTarget { service: service.into(), ..QueryTarget::default() };
        self.query(QueryDef {
            id: QueryId(id),
            name: name.into(),
            session: None,
            token,
            template: QueryTemplate::default(),
            target,
            ttl: None,
            ttl_text: String::new(),
        })
        .await;
    }
}

/// Returns `web` on foo and bar, `db` on bar, prepared queries for both, and names that lead to
/// `db`.
async fn harness() -> Fixture {
    let fixture = Fixture::new(&Config::default()).await;
    fixture.instance("bar", service("db", "db", 5432)).await;
    fixture.finds(1, "to-web", "web").await;
    fixture.finds(2, "to-db", "db").await;
    let mut alias = service("alias", "alias", 80);
    alias.address = "db.service.consul".into();
    fixture.instance("foo", alias).await;
    let mut def = node("foo", "10.0.0.1");
    def.meta = [("rack".to_owned(), "r1".to_owned())].into();
    fixture.ops(vec![CatalogOp::PutNode(def)]).await;
    fixture
}

const FOO: &str = "service \"web\" { policy = \"read\" } service \"alias\" { policy = \"read\" } \
                   node \"foo\" { policy = \"read\" }";

#[tokio::test]
async fn denied_names_are_refused_whether_they_exist_or_not() {
    let mut fixture = harness().await;
    fixture.enable_acls(DefaultPolicy::Deny, FOO).await;
    let table = [
        ("web.service.consul.", A, Ok(1)),
        ("web.service.consul.", SRV, Ok(1)),
        ("v1.web.service.consul.", A, Ok(1)),
        ("_web._tcp.service.consul.", SRV, Ok(1)),
        ("foo.node.consul.", A, Ok(1)),
        ("foo.node.consul.", TXT, Ok(1)),
        ("to-web.query.consul.", A, Ok(1)),
        ("1.0.0.10.in-addr.arpa.", PTR, Ok(1)),
        ("0a000001.addr.consul.", A, Ok(1)),
        ("consul.", SOA, Ok(1)),
        // On a node that the token may not read: as if it didn't exist.
        ("v1.2.web.service.consul.", A, Err("NXDomain")),
        ("nope.consul.", A, Err("NXDomain")),
        ("db.service.consul.", A, Err("Refused")),
        ("nope.service.consul.", A, Err("Refused")),
        ("_db._tcp.service.consul.", SRV, Err("Refused")),
        ("_nope._tcp.consul.", SRV, Err("Refused")),
        ("bar.node.consul.", A, Err("Refused")),
        ("bar.node.consul.", TXT, Err("Refused")),
        ("nope.node.consul.", A, Err("Refused")),
        ("to-db.query.consul.", A, Err("Refused")),
        ("nope.query.consul.", A, Err("Refused")),
        ("2.0.0.10.in-addr.arpa.", PTR, Err("NXDomain")),
        ("9.0.0.10.in-addr.arpa.", PTR, Err("NXDomain")),
        ("consul.", NS, Err("Refused")),
        ("ns.consul.", A, Err("Refused")),
    ];
    // Twice: the second response comes from the cache.
    for (name, rtype, expected) in table.into_iter().chain(table) {
        let reply = fixture.ask_as(SECRET, name, rtype);
        let found = match reply.rcode().as_str() {
            "NoError" => Ok(reply.answers().len()),
            _ => Err(reply.rcode()),
        };
        let expected = expected.map_err(str::to_owned);
        assert_eq!(found, expected, "{name} {rtype}: {:?}", reply.answers());
        if found.is_err_and(|rcode| rcode == "Refused") {
            assert!(reply.authorities().is_empty() && reply.additionals().is_empty(), "{name}");
        }
    }
    // Permission to read a name gives no access to its target.
    let reply = fixture.ask_as(SECRET, "alias.service.consul.", A);
    assert_eq!(reply.answers(), ["alias.service.consul. 0 IN CNAME db.service.consul."]);
    let reply = fixture.ask_as(SECRET, "alias.service.consul.", SRV);
    let texts = reply.additionals().join("\n");
    assert!(texts.contains("rack=r1") && !texts.contains("10.0.0.2"), "{texts}");
}

#[tokio::test]
async fn a_change_of_rights_counts_at_once() {
    let mut fixture = harness().await;
    let rcode = |fixture: &mut Fixture, token: &str| {
        let reply = fixture.ask_as(token, "web.service.consul.", A);
        (reply.rcode(), reply.answers().len())
    };
    let (found, refused) = (|n| ("NoError".to_owned(), n), ("Refused".to_owned(), 0));
    assert_eq!(rcode(&mut fixture, ""), found(2));
    fixture.enable_acls(DefaultPolicy::Deny, FOO).await;
    assert_eq!(rcode(&mut fixture, ""), refused);
    assert_eq!(rcode(&mut fixture, SECRET), found(1));
    assert_eq!(rcode(&mut fixture, "not-given-out"), refused);
    fixture.rules(false, &format!("{FOO} node \"bar\" {{ policy = \"read\" }}")).await;
    assert_eq!(rcode(&mut fixture, SECRET), found(2));
    // A query without a token has the permissions of the anonymous token.
    fixture.token(ANONYMOUS, None).await;
    assert_eq!(rcode(&mut fixture, ""), found(2));
    fixture.acl(C::TokenDelete(AclId(71))).await;
    assert_eq!(rcode(&mut fixture, SECRET), refused, "a deleted token is invalid");
    fixture.acl(C::Disable).await;
    assert_eq!(rcode(&mut fixture, SECRET), found(2));
    fixture.acl(C::Enable { default: DefaultPolicy::Allow, created: 0 }).await;
    assert_eq!(fixture.ask_as("", "db.service.consul.", A).rcode(), "NoError");
    assert_eq!(fixture.ask_as("", "nope.service.consul.", A).rcode(), "NXDomain");
}

#[tokio::test]
async fn a_query_with_a_token_finds_what_that_may_see() {
    let mut fixture = harness().await;
    fixture.finds_by(3, "by-token", "web", SECRET).await;
    assert_eq!(fixture.ask_as("", "by-token.query.consul.", A).answers().len(), 2, "all is open");
    fixture.enable_acls(DefaultPolicy::Deny, FOO).await;
    for _ in 0..2 {
        assert_eq!(fixture.ask_as("", "by-token.query.consul.", A).answers().len(), 1);
        assert_eq!(fixture.ask_as("", "to-web.query.consul.", A).rcode(), "Refused");
    }
    fixture.acl(C::TokenDelete(AclId(71))).await;
    assert_eq!(fixture.ask_as("", "by-token.query.consul.", A).rcode(), "Refused");
}

#[tokio::test]
async fn udp_and_tcp_use_the_agents_own_token() {
    let fixture = harness().await;
    fixture.enable_acls(DefaultPolicy::Deny, FOO).await;
    let (handle, context, _) = started(&fixture, Config::default()).await;
    let to = handle.addrs[0];
    let packet = query("web.service.consul.", A, None);
    let mut stream = tokio::net::TcpStream::connect(to).await.unwrap();
    for (kind, token, expected) in [
        (OwnToken::Dns, "", "Refused"),
        (OwnToken::Dns, SECRET, "NoError"),
        (OwnToken::Dns, "", "Refused"),
        // Without a token of its own, DNS uses the agent's default token.
        (OwnToken::Default, SECRET, "NoError"),
    ] {
        fixture.cluster.set_own_token(kind, token);
        let rcode = |message: Message| format!("{:?}", message.metadata.response_code);
        assert_eq!(rcode(over_udp(to, &packet).await), expected, "{kind:?} {token:?}");
        tokio::io::AsyncWriteExt::write_all(&mut stream, &framed(&packet)).await.unwrap();
        assert_eq!(rcode(read(&mut stream).await), expected, "{kind:?} {token:?}");
    }
    context.shutdown.begin();
}
