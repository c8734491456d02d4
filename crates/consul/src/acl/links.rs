//! Reads the policies, roles and identities that a token or role refers to.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_access::{Acl, AclError, Links, NodeIdentity, ServiceIdentity, Template};
use remora_model::AclId;

use super::{Write, id, templated, undecoded};
use crate::http::decode::{DecodeError, Fields};
use crate::http::error::{ConsulError, Result};

/// Reads the policies and identities that the body of a token or role links to. Only tokens link to
/// roles, which [`roles`] reads.
pub(super) fn take(fields: &mut Fields, write: &Write<'_>, kind: &'static str) -> Result<Links> {
    let wrong = |error: DecodeError| undecoded(kind, &error);
    let policies = named(fields, "Policies").map_err(wrong)?;
    let policies = resolve(policies, "policy", |name| Some(write.acl.policy_named(name)?.id))?;
    let mut services = Vec::new();
    for mut item in
        fields.objects(&["ServiceIdentities"], "structs.ACLServiceIdentity").map_err(wrong)?
    {
        let name: Arc<str> = item.string(&["ServiceName"]).map_err(wrong)?.into();
        let datacenters = item.strings(&["Datacenters"]).map_err(wrong)?;
        item.finish().map_err(wrong)?;
        if name.is_empty() {
            let why = "Service identity is missing the service name field on this token";
            return Err(ConsulError::internal(why));
        }
        if Template::of_link(&name).is_some() {
            return Err(ConsulError::internal(
                AclError::BadIdentity { kind: "Service".to_owned(), name }.to_string(),
            ));
        }
        check_datacenters(write, &datacenters)?;
        services.push(ServiceIdentity { name, datacenters });
    }
    for mut item in
        fields.objects(&["TemplatedPolicies"], "structs.ACLTemplatedPolicy").map_err(wrong)?
    {
        let template = item.string(&["TemplateName"]).map_err(wrong)?;
        let variable = templated::take_variable(&mut item, "TemplateVariables").map_err(wrong)?;
        let datacenters = item.strings(&["Datacenters"]).map_err(wrong)?;
        item.skip(&["TemplateID"]);
        item.finish().map_err(wrong)?;
        check_datacenters(write, &datacenters)?;
        let name = templated::checked(&template, &variable)?.link(&variable).into();
        services.push(ServiceIdentity { name, datacenters });
    }
    let mut nodes = Vec::new();
    for mut item in fields.objects(&["NodeIdentities"], "structs.ACLNodeIdentity").map_err(wrong)? {
        let name: Arc<str> = item.string(&["NodeName"]).map_err(wrong)?.into();
        let datacenter = item.string(&["Datacenter"]).map_err(wrong)?;
        item.finish().map_err(wrong)?;
        for (text, field) in [(&*name, "node name"), (datacenter.as_str(), "datacenter")] {
            if text.is_empty() {
                let why = format!("Node identity is missing the {field} field on this token");
                return Err(ConsulError::internal(why));
            }
        }
        check_datacenters(write, std::slice::from_ref(&datacenter))?;
        nodes.push(NodeIdentity { name, datacenter });
    }
    Ok(Links { policies, services, nodes })
}

pub(super) fn roles(fields: &mut Fields, acl: &Acl) -> Result<Vec<AclId>> {
    let roles = named(fields, "Roles").map_err(|error| undecoded("Token", &error))?;
    resolve(roles, "role", |name| Some(acl.role_named(name)?.id))
}

/// Returns the ids of links, without duplicates: a client may link to one item by its id and by its
/// name.
fn resolve(
    links: Vec<(String, String)>,
    kind: &str,
    find_name: impl Fn(&str) -> Option<AclId>,
) -> Result<Vec<AclId>> {
    let mut ids = Vec::new();
    for (link, name) in links {
        let unknown = || ConsulError::internal(format!("No such ACL {kind} with name {name:?}"));
        ids.push(match link.as_str() {
            "" => find_name(&name).ok_or_else(unknown)?,
            link => looked_up(link, kind)?,
        });
    }
    let mut known = BTreeSet::new();
    ids.retain(|id| known.insert(*id));
    Ok(ids)
}

/// Reads pairs of an id and a name, one of which the client gives.
fn named(fields: &mut Fields, list: &str) -> Result<Vec<(String, String)>, DecodeError> {
    let mut links = Vec::new();
    for mut item in fields.objects(&[list], "structs.ACLLink")? {
        links.push((item.string(&["ID"])?, item.string(&["Name"])?));
        item.finish()?;
    }
    Ok(links)
}

fn looked_up(text: &str, kind: &str) -> Result<AclId> {
    id(text, kind).map_err(|failure| {
        ConsulError::internal(format!("Error looking up {kind} for id {text:?}: {}", failure.text))
    })
}

/// Rejects a link that is restricted to other datacenters: the state applies every link to its own
/// data, and filters them only for linked catalogs. An empty list means all datacenters.
pub(super) fn check_datacenters(write: &Write<'_>, datacenters: &[String]) -> Result<()> {
    let ours = write.datacenter;
    if datacenters.is_empty() || datacenters.iter().any(|name| name == ours) {
        return Ok(());
    }
    let theirs = datacenters.join(", ");
    let why = format!("No path to datacenter {theirs}: this cluster is {ours}");
    Err(ConsulError::internal(why))
}
