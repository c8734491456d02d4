//! Reads ACL objects and prepared queries, which both sides serve by the same routes.

use anyhow::{Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use serde_json::{Value, json};

use remora_client::{Error, escape};
use remora_consul::HIDDEN;

use super::super::client::Consul;
use super::super::items::{Item, Kind, LINKS};
use super::super::target::Target;
use super::CONCURRENCY;

#[derive(Clone, Copy)]
pub(super) enum Side<'a> {
    Consul(&'a Consul),
    Remora(&'a Target<'a>),
}

impl Side<'_> {
    /// Returns none for an item that does not exist, such as a token that has just expired.
    async fn get(self, route: &str) -> Result<Option<Value>> {
        let path = format!("{route}?consistent");
        match self {
            Side::Consul(consul) => {
                let response = consul.send(&path).await?;
                let is_found = response.status != StatusCode::NOT_FOUND
                    && !is_unknown_token(response.status, &String::from_utf8_lossy(&response.body));
                is_found.then(|| consul.decode(&path, &response)).transpose()
            }
            Side::Remora(target) => match target.api.read_all::<Value>(&path).await {
                Err(Error::Rejected { status, message, .. })
                    if is_unknown_token(status, &message) =>
                {
                    Ok(None)
                }
                listing => Ok(Some(listing?.items).filter(|json| !json.is_null())),
            },
        }
    }

    pub(super) async fn own_token(self) -> Result<Option<Item>> {
        Ok(self.get("/v1/acl/token/self").await?.map(|json| Item::new(Kind::Token, json)))
    }

    pub(super) async fn read(self, kinds: &[Kind]) -> Result<Vec<Item>> {
        let mut items = Vec::new();
        for &kind in kinds {
            let route = kind.routes().1;
            let rows = match self.get(route).await? {
                Some(Value::Array(rows)) => rows,
                Some(Value::Null) => Vec::new(),
                _ => bail!("the response to {route} is not a list"),
            };
            let reads = stream::iter(rows).map(|row| self.complete(kind, row));
            items.extend(reads.buffered(CONCURRENCY).try_concat().await?);
        }
        Item::align_links(&mut items);
        Ok(items)
    }

    /// Returns the item of a row in a list, with the fields that lists omit.
    async fn complete(self, kind: Kind, row: Value) -> Result<Vec<Item>> {
        let is_legacy = row.get("Legacy").is_some_and(|legacy| legacy == true);
        let mut item = Item::new(kind, row);
        let word = kind.words().0;
        ensure!(!item.id.is_empty(), "a {word} has no id: wait until Consul has upgraded its ACLs");
        let lacks_secret = kind == Kind::Token && item.text("SecretID").is_empty();
        if matches!(kind, Kind::Policy | Kind::Method) || lacks_secret || is_legacy {
            let route = format!("{}/{}", kind.routes().0, escape(&item.id));
            let Some(json) = self.get(&route).await? else { return Ok(Vec::new()) };
            item = Item::new(kind, json);
        }
        let Side::Consul(consul) = self else { return Ok(vec![item]) };
        let is_hidden = [item.text("SecretID"), item.text("Token")].contains(&HIDDEN);
        ensure!(!is_hidden, "Consul hides the secret of {}", item.label());
        if kind == Kind::Token && item.body.contains_key("Rules") {
            return split_legacy_token(consul, item).await;
        }
        Ok(vec![item])
    }
}

fn is_unknown_token(status: StatusCode, message: &str) -> bool {
    status == StatusCode::FORBIDDEN && message.contains("ACL not found")
}

/// Turns the rules of a legacy token into a policy, by Consul's own translation.
async fn split_legacy_token(consul: &Consul, mut token: Item) -> Result<Vec<Item>> {
    // The legacy syntax ignores such rules, and the translation would activate them.
    if token.text("Rules").contains("_prefix") {
        return Ok(vec![token]);
    }
    token.body.remove("Rules");
    // Consul ignores the rules of a token that has links.
    if LINKS.iter().any(|list| !token.list(list).is_empty()) {
        return Ok(vec![token]);
    }
    let path = format!("/v1/acl/rules/translate/{}", escape(&token.id));
    let response = consul.send(&path).await?;
    consul.check(&path, &response)?;
    let name = format!("legacy-{}", token.id);
    let policy = json!({ "ID": token.id, "Name": name, "Rules": str::from_utf8(&response.body)? });
    token.body.insert("Policies".to_owned(), json!([{ "Name": name }]));
    Ok(vec![Item::new(Kind::Policy, policy), token])
}
