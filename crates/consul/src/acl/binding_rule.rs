//! `/v1/acl/binding-rule`: creates, reads, updates and deletes binding rules.

use axum::body::Body;
use http::{Method, StatusCode};
use serde::Serialize;

use remora_access::{
    AclCommand, AclRow, AuthMethodCommand, BindType, BindingRule, BindingRulePut, Template,
};
use remora_auth_method::{Config, rule_error};
use remora_cluster::Consistency;
use remora_model::{Index, limits};

use super::{
    Write, change, check_length, delete, fields, id, id_of, listed, read, templated, undecoded,
};
use crate::blocking::cached_query::CachedBody;
use crate::http::decode::{DecodeError, Fields};
use crate::http::error::{ConsulError, Result};
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult};

const KIND: &str = "BindingRule";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct BindingRuleJson<'a> {
    #[serde(rename = "ID")]
    id: String,
    description: &'a str,
    auth_method: &'a str,
    selector: &'a str,
    bind_type: &'static str,
    bind_name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    bind_vars: Option<serde_json::Value>,
    create_index: Index,
    modify_index: Index,
}

impl<'a> BindingRuleJson<'a> {
    fn new(rule: &'a BindingRule) -> BindingRuleJson<'a> {
        let template = Template::of_link(&rule.bind_name);
        BindingRuleJson {
            id: rule.id.to_string(),
            description: &rule.description,
            auth_method: &rule.method,
            selector: &rule.selector,
            bind_type: rule.bind_type.word(),
            bind_name: template.map_or(&rule.bind_name, |(template, _)| template.name),
            bind_vars: template.and_then(|(_, variable)| templated::variables_json(variable)),
            create_index: rule.create,
            modify_index: rule.modified,
        }
    }
}

/// Lists the binding rules; with `authmethod`, only those of one auth method.
pub(super) async fn list(call: &ConsulRequest<'_>) -> HttpResult {
    let method = call.params.non_empty("authmethod");
    let (method, pretty) = (method.map(str::to_owned), call.pretty());
    listed(call, move |acl| {
        let known = acl.auth_methods();
        let found = method.as_ref().map(|name| known.find_method(name));
        let rules = known.rules().filter(|rule| {
            found.is_none_or(|found| found.is_some_and(|method| method.name == rule.method))
        });
        let rows: Vec<_> = rules.map(|rule| BindingRuleJson::new(rule)).collect();
        CachedBody::json(&rows, pretty)
    })
    .await
}

pub(super) async fn one(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let name = call.name();
    match *call.method {
        Method::PUT if name.is_empty() => put(call, None, body).await,
        Method::PUT => put(call, Some(&name), body).await,
        Method::DELETE => {
            let command = AuthMethodCommand::RuleDelete(id(&name, "binding rule")?);
            delete(call, AclCommand::AuthMethod(command)).await
        }
        _ => {
            let id = id(&name, "binding rule").map_err(ConsulError::with_index)?;
            let view = read(call).await?;
            match view.state.acl().auth_methods().rule(id) {
                Some(rule) => Ok(view.respond(call, &BindingRuleJson::new(rule))),
                None => Ok(response::empty(StatusCode::NOT_FOUND)),
            }
        }
    }
}

/// Creates or updates a binding rule. `path`: the id in the URL, on an update.
async fn put(call: &ConsulRequest<'_>, path: Option<&str>, body: Body) -> HttpResult {
    let fields = fields(body, KIND).await?;
    // The rule is checked against its auth method, which this agent's own state may lack.
    let state = call.frontend.cluster.read(Consistency::Linearizable).await?;
    let command = decode_put(&Write::new(call, &state, path), fields)?;
    match change(call, command).await? {
        AclRow::BindingRule(rule) => call.json(&BindingRuleJson::new(&rule)),
        _ => Err(ConsulError::internal("unexpected outcome of writing a binding rule")),
    }
}

pub(super) fn decode_put(write: &Write<'_>, mut fields: Fields) -> Result<AclCommand> {
    let wrong = |error: DecodeError| undecoded(KIND, &error);
    let given = fields.string(&["ID"]).map_err(wrong)?;
    let method = fields.string(&["AuthMethod"]).map_err(wrong)?;
    let description = fields.string(&["Description"]).map_err(wrong)?;
    let selector = fields.string(&["Selector"]).map_err(wrong)?;
    let bind_type = fields.string(&["BindType"]).map_err(wrong)?;
    let bind_name = fields.string(&["BindName"]).map_err(wrong)?;
    let variable = templated::take_variable(&mut fields, "BindVars").map_err(wrong)?;
    fields.skip(&["CreateIndex", "ModifyIndex"]);
    fields.finish().map_err(wrong)?;
    if write.path.is_none() && !given.is_empty() && !write.is_import {
        let why = "Bad request: BindingRule ID in URL and payload do not match";
        return Err(ConsulError::bad(why));
    }
    let id = id_of(write, &given, KIND)?;
    let known = write.acl.auth_methods();
    // An update without an auth method keeps that of the rule.
    let method = match known.rule(id) {
        Some(old) if method.is_empty() => old.method.clone(),
        _ => known.find_method(&method).map_or_else(|| method.into(), |found| found.name.clone()),
    };
    let invalid = |why: &str| ConsulError::internal(format!("Invalid Binding Rule: {why}"));
    for (text, field) in
        [(&*method, "AuthMethod"), (&*bind_type, "BindType"), (&*bind_name, "BindName")]
    {
        if text.is_empty() {
            return Err(invalid(&format!("no {field} is set")));
        }
    }
    let bind_type = BindType::of(&bind_type)
        .ok_or_else(|| invalid(&format!("unknown BindType {bind_type:?}")))?;
    let bind_name = match bind_type {
        BindType::TemplatedPolicy => templated::find(&bind_name)?.link(&variable),
        _ if variable.is_empty() => bind_name,
        _ => return Err(invalid("BindVars needs the BindType \"templated-policy\"")),
    };
    check_length("Selector", selector.len(), limits::FILTER)?;
    check_length("BindName", bind_name.len(), limits::ACL_DESCRIPTION)?;
    let (create, modified) = (Index::default(), Index::default());
    let rule =
        BindingRule { id, description, method, selector, bind_type, bind_name, create, modified };
    if let Some(method) = known.method(&rule.method) {
        let config = Config::kept(&method.config);
        let config = config.map_err(|error| ConsulError::internal(error.to_string()))?;
        if let Some(rule_error) = rule_error(&rule, &config) {
            return Err(ConsulError::internal(rule_error));
        }
    }
    let put = BindingRulePut { new: write.path.is_none(), rule };
    Ok(AclCommand::AuthMethod(AuthMethodCommand::RulePut(Box::new(put))))
}
