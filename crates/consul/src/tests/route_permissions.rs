//! Access to every route by every kind of caller: with users, tokens, or both enabled.

use remora_access::{
    Area, Kind, Level, NameSource, Permission, Resource, RoutePermission, UserCommand,
};
use remora_model::KeyRange;

use super::access::{change, login, user};
use super::acl::{SECRETS, enable, token};
use super::{Api, TestResponse};
use crate::routes::{ROUTES, Route};

/// The enabled kind of access control.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AuthMode {
    Users,
    Tokens,
    Both,
}

impl AuthMode {
    fn has_users(self) -> bool {
        self != AuthMode::Tokens
    }

    fn has_tokens(self) -> bool {
        self != AuthMode::Users
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallerKind {
    Nobody,
    /// Presents a credential that was never issued.
    Unknown,
    WeakUser,
    RootUser,
    WeakToken,
    Management,
}

const ALL_CALLERS: [CallerKind; 6] = [
    CallerKind::Nobody,
    CallerKind::Unknown,
    CallerKind::WeakUser,
    CallerKind::WeakToken,
    CallerKind::RootUser,
    CallerKind::Management,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Allowed,
    Denied,
    /// The credential is invalid.
    Unknown,
}

/// Returns whether a caller's credential is valid.
fn known(auth_mode: AuthMode, caller_kind: CallerKind) -> bool {
    match caller_kind {
        CallerKind::Nobody => true,
        CallerKind::Unknown => false,
        CallerKind::WeakUser | CallerKind::RootUser => auth_mode.has_users(),
        CallerKind::WeakToken | CallerKind::Management => auth_mode.has_tokens(),
    }
}

/// Returns the verdict of paths that reject almost all callers, each for its own reason.
fn special_verdict(path: &str, caller_kind: CallerKind) -> Option<Verdict> {
    match (path, caller_kind) {
        // ACLs are bootstrapped already.
        ("/v1/acl/bootstrap", _) => Some(Verdict::Denied),
        // The auth method does not exist, and only a token from a login can log out.
        ("/v1/acl/login", _) => Some(Verdict::Unknown),
        ("/v1/acl/logout", CallerKind::WeakToken | CallerKind::Management) => Some(Verdict::Denied),
        ("/v1/acl/logout", _) => Some(Verdict::Unknown),
        ("/v1/acl/token/self", CallerKind::WeakToken | CallerKind::Management) => {
            Some(Verdict::Allowed)
        }
        // Other callers have no token of their own.
        ("/v1/acl/token/self", _) => Some(Verdict::Unknown),
        _ => None,
    }
}

/// Returns the verdict by the rules of access control: users protect keys and operator endpoints,
/// and tokens protect all three areas. A caller with all permissions in an enabled kind may do
/// everything.
fn expected(auth_mode: AuthMode, caller_kind: CallerKind, permission: RoutePermission) -> Verdict {
    if permission == RoutePermission::Open {
        return Verdict::Allowed;
    }
    let known = known(auth_mode, caller_kind);
    let all_powerful =
        known && matches!(caller_kind, CallerKind::RootUser | CallerKind::Management);
    if all_powerful {
        return Verdict::Allowed;
    }
    let (area, rows) = match permission {
        RoutePermission::Open | RoutePermission::ValidToken => (Area::Catalog, true),
        RoutePermission::Rows(resource) => (Area::of(resource, Level::Read), true),
        RoutePermission::Requires(resource, level, _) => (Area::of(resource, level), false),
        RoutePermission::Management | RoutePermission::Backup => (Area::Operator, false),
    };
    let closed_by_users = auth_mode.has_users() && area != Area::Catalog;
    if !known {
        let closed = auth_mode.has_tokens() || closed_by_users;
        return if closed { Verdict::Unknown } else { Verdict::Allowed };
    }
    let is_user = matches!(caller_kind, CallerKind::WeakUser);
    let holds = matches!(caller_kind, CallerKind::WeakToken);
    // With tokens, rows are filtered one by one. Users see all rows or none.
    let closed = match rows {
        true => closed_by_users && !is_user && !holds,
        false => closed_by_users || auth_mode.has_tokens(),
    };
    // For a session that holds no lock, being a user is sufficient.
    let session = matches!(permission, RoutePermission::Requires(Resource::Session, ..)) && is_user;
    if closed && !session { Verdict::Denied } else { Verdict::Allowed }
}

fn verdict(answered: &TestResponse) -> Verdict {
    match (answered.status, answered.body.as_str()) {
        (403, "ACL not found") => Verdict::Unknown,
        (403 | 409, text) if text.contains("Permission denied") => Verdict::Denied,
        (500, "Reading keyring denied by ACLs") => Verdict::Denied,
        _ => Verdict::Allowed,
    }
}

/// An agent where each kind of item has one named `secret`. Only callers with all permissions may
/// access it.
struct Harness {
    api: Api,
    users: Option<(String, String)>,
    master: String,
}

impl Harness {
    async fn new(auth_mode: AuthMode) -> Harness {
        let api = Api::with_presence().await;
        let mut users = None;
        if auth_mode.has_users() {
            change(&api, UserCommand::RoleAdd("app".into())).await;
            let range = KeyRange::prefix(&"app/".into());
            let permission = Permission { kind: Kind::ReadWrite, range };
            let grant = UserCommand::GrantPermission { role: "app".into(), permission };
            change(&api, grant).await;
            user(&api, "root", "root").await;
            user(&api, "bob", "app").await;
        }
        if auth_mode.has_tokens() {
            enable(&api).await;
            let rules = "key_prefix \"app/\" { policy = \"write\" } service \"weak\" { policy = \
                         \"write\" } node \"weak\" { policy = \"write\" }";
            token(&api, SECRETS.weak, rules).await;
        }
        if auth_mode.has_users() {
            change(&api, UserCommand::Enable).await;
            users = Some((login(&api, "root").await, login(&api, "bob").await));
        }
        let root = users.as_ref().map(|(root, _)| root.clone());
        let master = root.unwrap_or_else(|| SECRETS.management.to_owned());
        Harness { api, users, master }
    }

    fn token(&self, caller_kind: CallerKind) -> &str {
        match (caller_kind, &self.users) {
            (CallerKind::Nobody, _) => "",
            (CallerKind::Unknown, _) => "99999999-2222-3333-4444-555555555555",
            (CallerKind::RootUser, Some((root, _))) => root,
            (CallerKind::WeakUser, Some((_, bob))) => bob,
            (CallerKind::RootUser | CallerKind::WeakUser, None) => "not.given-out",
            (CallerKind::WeakToken, _) => SECRETS.weak,
            (CallerKind::Management, _) => SECRETS.management,
        }
    }

    async fn send(&self, method: &str, path: &str, token: &str, body: &str) -> TestResponse {
        let headers = [("x-consul-token", token)];
        self.api.send_with(method, path, &headers, body.to_owned()).await
    }

    /// Creates the items again, because the last caller may have deleted them.
    async fn create_items(&self) -> ItemIds {
        let put = async |path: &str, body: &str| {
            let answered = self.send("PUT", path, &self.master, body).await;
            assert_eq!(answered.status, 200, "{path}: {answered:?}");
            answered
        };
        put("/v1/kv/secret", "1").await;
        put("/v1/catalog/register", r#"{"Node":"secret","Address":"10.0.0.9"}"#).await;
        let check = r#"{"ID":"secret","Name":"secret","Check":{"CheckID":"secret","TTL":"60s"}}"#;
        put("/v1/agent/service/register", check).await;
        let made = put("/v1/session/create", "{}").await.json();
        let session = made["ID"].as_str().unwrap().to_owned();
        let query = r#"{"Name":"secret","Service":{"Service":"secret"}}"#;
        self.send("POST", "/v1/query", &self.master, query).await;
        let known = self.send("GET", "/v1/query", &self.master, "").await.json();
        let query = known[0]["ID"].as_str().unwrap().to_owned();
        ItemIds { session, query }
    }
}

/// The ids of the items that have one.
struct ItemIds {
    session: String,
    query: String,
}

/// Returns a request for the secret item. A route whose permission depends on the body needs its
/// own example.
fn example(route: &Route, permission: RoutePermission, item_ids: &ItemIds) -> (String, String) {
    let ItemIds { session, query } = item_ids;
    let named = |name: &str| match route.path.ends_with('/') {
        true => format!("{}{name}", route.path),
        false => route.path.to_owned(),
    };
    let (path, body) = match route.path {
        "/v1/kv/" | "/v1/agent/service/" | "/v1/agent/health/service/id/" => (named("secret"), "1"),
        "/v1/agent/check/pass/"
        | "/v1/agent/check/warn/"
        | "/v1/agent/check/fail/"
        | "/v1/agent/check/deregister/"
        | "/v1/agent/service/deregister/" => (named("secret"), ""),
        "/v1/agent/check/update/" => (named("secret"), r#"{"Status":"passing"}"#),
        "/v1/agent/check/register" => (named(""), r#"{"Name":"c","TTL":"10s"}"#),
        "/v1/agent/service/register" => (named(""), r#"{"Name":"secret"}"#),
        "/v1/agent/service/maintenance/" => (named("secret?enable=true"), ""),
        "/v1/catalog/register" => (named(""), r#"{"Node":"secret","Address":"10.0.0.8"}"#),
        "/v1/catalog/deregister" => (named(""), r#"{"Node":"secret"}"#),
        "/v1/watch" => ("/v1/watch?key=secret&wait=1ms".to_owned(), ""),
        "/v1/agent/template-data" => ("/v1/agent/template-data?key=secret".to_owned(), ""),
        // These ids exist, because a missing item is reported with the text of an invalid token.
        "/v1/acl/policy/" => (named("00000000-0000-0000-0000-000000000001"), "{}"),
        "/v1/acl/policy/name/" => (named("global-management"), ""),
        "/v1/acl/token/" => (named("00000000-0000-0000-0000-000000000002"), "{}"),
        "/v1/txn" => (named(""), r#"[{"KV":{"Verb":"set","Key":"secret"}}]"#),
        "/v1/session/create" => (named(""), "{}"),
        "/v1/session/destroy/" | "/v1/session/renew/" => (named(session), ""),
        "/v1/session/info/" => (named(session), ""),
        "/v1/query" => (named(""), r#"{"Name":"secret","Service":{"Service":"secret"}}"#),
        // The permission to read an existing query depends on its name, so this id does not exist.
        "/v1/query/" if matches!(permission, RoutePermission::Rows(_)) => (named(session), ""),
        "/v1/query/" => (named(query), r#"{"Name":"secret","Service":{"Service":"secret"}}"#),
        "/v1/coordinate/update" => (named(""), r#"{"Node":"secret","Coord":{"Vec":[0]}}"#),
        path => {
            let by_message =
                matches!(permission, RoutePermission::Requires(_, _, NameSource::Message));
            assert!(!by_message, "{path} is authorized by its body: add an example here");
            (named("secret"), "{}")
        }
    };
    (path, body.to_owned())
}

async fn walk(auth_mode: AuthMode) {
    let harness = Harness::new(auth_mode).await;
    for route in ROUTES {
        for method in route.methods.allow().split(',').filter(|method| *method != "OPTIONS") {
            let permission = route.permission(&method.parse().unwrap());
            for caller_kind in ALL_CALLERS {
                let item_ids = harness.create_items().await;
                let (path, body) = example(route, permission, &item_ids);
                let answered = harness.send(method, &path, harness.token(caller_kind), &body).await;
                let expected = match (permission, known(auth_mode, caller_kind)) {
                    (RoutePermission::ValidToken, true) if auth_mode.has_tokens() => {
                        special_verdict(route.path, caller_kind)
                    }
                    _ => None,
                };
                let expected = expected.unwrap_or(match permission {
                    // Disabled ACLs are reported before the caller is authenticated.
                    RoutePermission::Requires(Resource::Acl, ..) if !auth_mode.has_tokens() => {
                        Verdict::Allowed
                    }
                    permission => self::expected(auth_mode, caller_kind, permission),
                });
                assert_eq!(
                    verdict(&answered),
                    expected,
                    "{auth_mode:?} {method} {path} by {caller_kind:?}, {permission:?}: {answered:?}"
                );
                let policy = answered.header("x-consul-default-acl-policy");
                assert_eq!(policy, if auth_mode.has_tokens() { "deny" } else { "allow" });
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn with_users_every_route_is_open_or_closed_as_the_table_says() {
    walk(AuthMode::Users).await;
}

#[tokio::test(start_paused = true)]
async fn with_tokens_every_route_is_open_or_closed_as_the_table_says() {
    walk(AuthMode::Tokens).await;
}

#[tokio::test(start_paused = true)]
async fn with_both_every_route_is_open_or_closed_as_the_table_says() {
    walk(AuthMode::Both).await;
}

#[tokio::test(start_paused = true)]
async fn no_route_takes_a_foreign_scope_for_the_local_one() {
    let harness = Harness::new(AuthMode::Tokens).await;
    let item_ids = harness.create_items().await;
    let index = harness.api.cluster.snapshot().index();
    for route in ROUTES {
        for method in ["GET", "PUT", "POST", "DELETE"] {
            let parsed = method.parse().unwrap();
            let (path, body) = example(route, route.permission(&parsed), &item_ids);
            if !route.methods_for(&path.as_bytes()[route.path.len()..]).allows(&parsed) {
                continue;
            }
            let separator = if path.contains('?') { '&' } else { '?' };
            for query in
                ["ns=a", "ns=&ns=a", "partition=a", "peer=a", "peer=default", "sameness-group=a"]
            {
                let response = harness
                    .send(method, &format!("{path}{separator}{query}"), &harness.master, &body)
                    .await;
                assert_eq!(response.status, 400, "{method} {path} {query}: {response:?}");
            }
            for header in ["x-consul-namespace", "x-consul-partition"] {
                let headers = [("x-consul-token", harness.master.as_str()), (header, "a")];
                let response = harness.api.send_with(method, &path, &headers, body.clone()).await;
                assert_eq!(response.status, 400, "{method} {path} {header}: {response:?}");
            }
            let objects = body.match_indices('{').filter(|_| matches!(method, "PUT" | "POST"));
            for (at, _) in
                objects.filter(|(at, _)| !body[*at..].starts_with("{}") || path.contains("session"))
            {
                for field in ["Namespace", "partition", "PeerName"] {
                    let body = format!("{}\"{field}\":\"a\",{}", &body[..=at], &body[at + 1..])
                        .replace(",}", "}");
                    let response = harness.send(method, &path, &harness.master, &body).await;
                    assert_eq!(response.status, 400, "{method} {path} {body}: {response:?}");
                }
            }
        }
    }
    assert_eq!(harness.api.cluster.snapshot().index(), index);
}
