//! Templated policies: the routes that describe them, and links to them in bodies.

use axum::body::Body;
use serde_json::{Map, Value, json};

use remora_access::Template;
use remora_model::AclId;

use super::{fields, undecoded};
use crate::http::decode::{DecodeError, Fields};
use crate::http::error::{ConsulError, Result};
use crate::request::{ConsulRequest, HttpResult};

const SCHEMA: &str = r#"{"type":"object","properties":{"name":{"type":"string","minLength":1}},"required":["name"]}"#;

pub(super) fn list(call: &ConsulRequest<'_>) -> HttpResult {
    let all: Map<_, _> = Template::ALL
        .iter()
        .map(|template| (template.name.to_owned(), describe(template)))
        .collect();
    call.json(&all)
}

pub(super) fn one(call: &ConsulRequest<'_>) -> HttpResult {
    call.json(&describe(find(&call.name())?))
}

pub(super) async fn preview(call: &ConsulRequest<'_>, body: Body) -> HttpResult {
    let variable = fields(body, "Variables").await?.string(&["Name"]);
    let variable = variable.map_err(|error| undecoded("Variables", &error))?;
    let rules = checked(&call.name(), &variable)?.text(&variable);
    let id = remora_identity::digest_of(rules.as_bytes()).to_string();
    let policy = json!({ "ID": id, "Name": format!("synthetic-policy-{id}"), "Rules": rules });
    call.json(&policy)
}

fn describe(template: &Template) -> Value {
    let schema = if template.has_variable() { SCHEMA } else { "" };
    json!({ "TemplateName": template.name, "Schema": schema, "Template": template.text("{{.Name}}") })
}

pub(super) fn find(name: &str) -> Result<&'static Template> {
    Template::named(name)
        .ok_or_else(|| ConsulError::bad(format!("Invalid templated policy Name: {name}")))
}

pub(super) fn checked(name: &str, variable: &str) -> Result<&'static Template> {
    Some(find(name)?).filter(|template| template.accepts(variable)).ok_or_else(|| {
        ConsulError::bad(format!("validation error for templated policy {name:?}: it needs a name of lowercase letters, digits, '-' and '_'"))
    })
}

/// Takes an object of variables. `Name` is the only one that templates have.
pub(super) fn take_variable(fields: &mut Fields, field: &str) -> Result<String, DecodeError> {
    let mut variables =
        fields.object(&[field], "structs.ACLTemplatedPolicyVariables")?.unwrap_or_default();
    let name = variables.string(&["Name"])?;
    variables.finish().map(|()| name)
}

pub(super) fn variables_json(variable: &str) -> Option<Value> {
    (!variable.is_empty()).then(|| json!({ "name": variable }))
}

/// Returns none for a service identity.
pub(super) fn link_json(link: &str, datacenters: &[String]) -> Option<Map<String, Value>> {
    let (template, variable) = Template::of_link(link)?;
    let fields = [
        ("TemplateID", Some(AclId(template.id).to_string().into())),
        ("TemplateName", Some(template.name.into())),
        ("TemplateVariables", variables_json(variable)),
        ("Datacenters", (!datacenters.is_empty()).then(|| datacenters.into())),
    ];
    Some(fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect())
}
