//! Consul's ACL objects and prepared queries. They stay JSON, so that an update keeps the fields
//! that this release does not know.

use http::Method;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use remora_model::limits;

use crate::{Client, Document, Result, escape};

pub type Object = Map<String, Value>;

/// A kind of ACL object, or prepared queries. In the order of writing: an object refers
/// only to earlier kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKind {
    Policy,
    Role,
    Method,
    Rule,
    Token,
    Query,
}

impl ObjectKind {
    pub const ACLS: [ObjectKind; 5] = [
        ObjectKind::Policy,
        ObjectKind::Role,
        ObjectKind::Method,
        ObjectKind::Rule,
        ObjectKind::Token,
    ];

    /// Returns the singular and the plural.
    pub fn words(self) -> (&'static str, &'static str) {
        match self {
            ObjectKind::Policy => ("policy", "policies"),
            ObjectKind::Role => ("role", "roles"),
            ObjectKind::Method => ("auth method", "auth methods"),
            ObjectKind::Rule => ("binding rule", "binding rules"),
            ObjectKind::Token => ("token", "tokens"),
            ObjectKind::Query => ("prepared query", "prepared queries"),
        }
    }

    /// Returns the route of one item, and that of the list.
    pub fn routes(self) -> (&'static str, &'static str) {
        match self {
            ObjectKind::Policy => ("/v1/acl/policy", "/v1/acl/policies"),
            ObjectKind::Role => ("/v1/acl/role", "/v1/acl/roles"),
            ObjectKind::Method => ("/v1/acl/auth-method", "/v1/acl/auth-methods"),
            ObjectKind::Rule => ("/v1/acl/binding-rule", "/v1/acl/binding-rules"),
            ObjectKind::Token => ("/v1/acl/token", "/v1/acl/tokens"),
            ObjectKind::Query => ("/v1/query", "/v1/query"),
        }
    }

    pub fn max_count(self) -> usize {
        match self {
            ObjectKind::Policy => limits::ACL_POLICIES,
            ObjectKind::Role => limits::ACL_ROLES,
            ObjectKind::Method => limits::ACL_AUTH_METHODS,
            ObjectKind::Rule => limits::ACL_BINDING_RULES,
            ObjectKind::Token => limits::ACL_TOKENS,
            ObjectKind::Query => limits::QUERIES,
        }
    }

    pub fn id_field(self) -> &'static str {
        match self {
            ObjectKind::Token => "AccessorID",
            ObjectKind::Method => "Name",
            _ => "ID",
        }
    }

    pub fn id_of(self, object: &Object) -> Option<&str> {
        object.get(self.id_field())?.as_str()
    }
}

#[derive(Deserialize)]
pub struct NewToken {
    #[serde(rename = "AccessorID")]
    pub accessor: String,
    #[serde(rename = "SecretID")]
    pub secret: String,
}

impl Client {
    /// Creates the first management token, with this secret or a random one.
    pub async fn bootstrap_acls(&self, secret: Option<&str>) -> Result<Document<NewToken>> {
        let body = secret.map(|secret| json!({ "BootstrapSecret": secret }).to_string());
        self.send(Method::PUT, "/v1/acl/bootstrap", body.unwrap_or_default().into()).await?.json()
    }

    pub async fn own_token(&self) -> Result<Object> {
        self.get("/v1/acl/token/self").await
    }

    pub async fn clone_token(&self, id: &str, changes: &Object) -> Result<Object> {
        let path = format!("/v1/acl/token/{}/clone", escape(id));
        self.send_json(Method::PUT, &path, changes).await?.json()
    }

    pub async fn objects(&self, kind: ObjectKind) -> Result<Vec<Object>> {
        self.get(kind.routes().1).await
    }

    pub async fn object(&self, kind: ObjectKind, id: &str) -> Result<Object> {
        self.get(&object_path(kind, id)).await
    }

    pub async fn object_named(&self, kind: ObjectKind, name: &str) -> Result<Object> {
        self.get(&format!("{}/name/{}", kind.routes().0, escape(name))).await
    }

    /// Returns the policy with this name and its rules. It searches the list, because older
    /// agents have one status for a missing policy and for a denial.
    pub async fn find_policy(&self, name: &str) -> Result<Option<Object>> {
        let policies = self.objects(ObjectKind::Policy).await?;
        let mut names = policies.iter().filter_map(|policy| policy.get("Name")?.as_str());
        match names.find(|found| found.eq_ignore_ascii_case(name)) {
            Some(name) => self.object_named(ObjectKind::Policy, name).await.map(Some),
            None => Ok(None),
        }
    }

    pub async fn create_object(&self, kind: ObjectKind, object: &Object) -> Result<Object> {
        self.send_json(Method::PUT, kind.routes().0, object).await?.json()
    }

    /// Creates an object under the ID that it has. Fails for a token that was imported after the
    /// index `since`.
    pub async fn import_object(
        &self,
        kind: ObjectKind,
        object: &Object,
        since: u64,
    ) -> Result<Object> {
        let method = if kind == ObjectKind::Query { Method::POST } else { Method::PUT };
        let target = format!("{}?import&since={since}", kind.routes().0);
        self.send_json(method, &target, object).await?.json()
    }

    /// Deletes an object so that it can be imported again.
    pub async fn withdraw_object(&self, kind: ObjectKind, id: &str) -> Result {
        let target = format!("{}?import", object_path(kind, id));
        self.send(Method::DELETE, &target, Vec::new()).await?.check()
    }

    /// Returns the updated object. For a prepared query, the agent returns nothing.
    pub async fn update_object(
        &self,
        kind: ObjectKind,
        id: &str,
        object: &Object,
    ) -> Result<Object> {
        let reply = self.send_json(Method::PUT, &object_path(kind, id), object).await?;
        if kind == ObjectKind::Query { reply.check().map(|()| Object::new()) } else { reply.json() }
    }

    pub async fn delete_object(&self, kind: ObjectKind, id: &str) -> Result {
        self.send(Method::DELETE, &object_path(kind, id), Vec::new()).await?.check()
    }
}

fn object_path(kind: ObjectKind, id: &str) -> String {
    format!("{}/{}", kind.routes().0, escape(id))
}
