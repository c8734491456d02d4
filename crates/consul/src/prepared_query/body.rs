//! Decodes and validates a prepared query.

use remora_go::duration;
use remora_model::{QueryId, SessionId, limits};
use remora_state::{QueryDef, QueryTarget, QueryTemplate};

use crate::http::decode::{self, DecodeError, Fields};
use crate::http::error::{ConsulError, Result};
use crate::http::response::HIDDEN;

/// A decoded query that has not been validated yet.
pub struct RawQuery {
    /// The id in the body. The definition has none yet.
    pub id: String,
    def: QueryDef,
    session: String,
    template: String,
}

pub fn read(body: &[u8]) -> Result<RawQuery> {
    let mut fields = decode::object(body, "structs.PreparedQuery")?;
    let mut given = fields.object_or_empty(&["Template"], "structs.QueryTemplateOptions")?;
    let kind = given.string(&["Type"])?;
    let regexp = given.string(&["Regexp"])?;
    let remove_empty_tags = given.boolean(&["RemoveEmptyTags"])?;
    given.finish()?;
    let mut dns = fields.object_or_empty(&["DNS"], "structs.QueryDNSOptions")?;
    let ttl_text = dns.string(&["TTL"])?;
    dns.finish()?;
    let target = target(fields.object_or_empty(&["Service"], "structs.ServiceQuery")?)?;
    let (id, session) = (fields.string(&["ID"])?, fields.string(&["Session"])?);
    let def = QueryDef {
        id: QueryId(0),
        name: fields.string(&["Name"])?,
        session: None,
        token: fields.string(&["Token"])?,
        template: QueryTemplate { is_set: false, regexp, remove_empty_tags },
        target,
        ttl: None,
        ttl_text,
    };
    // Clients send these back as they read them.
    fields.skip(&["CreateIndex", "ModifyIndex"]);
    fields.finish()?;
    Ok(RawQuery { id, def, session, template: kind })
}

impl RawQuery {
    /// Validates the query and returns its definition. `level` is the cluster's feature level.
    pub fn check(self, level: u32) -> Result<QueryDef> {
        let RawQuery { mut def, session, template, .. } = self;
        let invalid = |why: String| ConsulError::internal(format!("Invalid prepared query: {why}"));
        if session.is_empty() && def.name.is_empty() && def.token.is_empty() && template.is_empty()
        {
            return Err(invalid("Must be bound to a session".to_owned()));
        }
        if def.token == HIDDEN {
            let why = "a token is not shown, and cannot be sent back: give its secret, or none";
            return Err(invalid(format!("Bad Token '{HIDDEN}': {why}")));
        }
        if !def.token.is_empty() {
            def.token = remora_identity::digest_of_secret(&def.token).to_string();
        }
        if def.target.service.is_empty() {
            return Err(invalid("Must provide a Service name to query".to_owned()));
        }
        if def.target.nearest < 0 {
            return Err(invalid(format!("Bad NearestN '{}', must be >= 0", def.target.nearest)));
        }
        if def.target.elsewhere.as_ref().is_some_and(|targets| !targets.is_empty())
            && (def.target.nearest > 0 || def.target.datacenters.iter().flatten().next().is_some())
        {
            let why = "Targets cannot be populated with NearestN or Datacenters";
            return Err(invalid(why.to_owned()));
        }
        if !def.ttl_text.is_empty() {
            let text = &def.ttl_text;
            let nanoseconds = duration::parse(text)
                .map_err(|error| invalid(format!("Bad DNS TTL '{text}': {error}")))?;
            if nanoseconds < 0 {
                return Err(invalid(format!("DNS TTL '{nanoseconds}', must be >=0")));
            }
            def.ttl = Some(duration::positive(nanoseconds).unwrap_or_default());
        }
        def.session = session_of(&session)?;
        def.template.is_set = match template.as_str() {
            "" => false,
            "name_prefix_match" => true,
            other => return Err(template_failure(&format!("Bad Template.Type '{other}'"))),
        };
        let count = def.item_count();
        if count > limits::QUERY_ITEMS {
            let max = limits::QUERY_ITEMS;
            let why =
                format!("Service has {count} list and map entries, at most {max} are allowed");
            return Err(ConsulError::bad(why));
        }
        match def.template_error(level) {
            Some(flaw) => Err(template_failure(&flaw)),
            None => Ok(def),
        }
    }
}

fn template_failure(why: &str) -> ConsulError {
    ConsulError::internal(format!("failed compiling template: {why}"))
}

fn session_of(text: &str) -> Result<Option<SessionId>> {
    match QueryId::parse(text) {
        Some(QueryId(number)) => Ok(Some(SessionId(number))),
        None if text.is_empty() => Ok(None),
        None => {
            Err(ConsulError::internal("invalid session: index error: UUID must be 36 characters"))
        }
    }
}

fn target(mut fields: Fields) -> Result<QueryTarget, DecodeError> {
    let mut target = QueryTarget {
        service: fields.string(&["Service"])?,
        only_passing: fields.boolean(&["OnlyPassing"])?,
        ignored_checks: fields.strings_if_given(&["IgnoreCheckIDs"])?,
        near: fields.string(&["Near"])?,
        tags: fields.strings_if_given(&["Tags"])?,
        node_meta: fields.map_if_given(&["NodeMeta"])?,
        service_meta: fields.map_if_given(&["ServiceMeta"])?,
        connect: fields.boolean(&["Connect"])?,
        ..QueryTarget::default()
    };
    let mut failover = fields.object_or_empty(&["Failover"], "structs.QueryDatacenterOptions")?;
    target.nearest = failover.integer(&["NearestN"])?.unwrap_or_default();
    target.datacenters = failover.strings_if_given(&["Datacenters"])?;
    if let Some(targets) = failover.objects_if_given(&["Targets"], "structs.QueryFailoverTarget")? {
        target.elsewhere = Some(targets.into_iter().map(elsewhere).collect::<Result<_, _>>()?);
    }
    failover.finish()?;
    fields.skip(&["SamenessGroup", "Peer"]);
    fields.finish()?;
    Ok(target)
}

fn elsewhere(mut fields: Fields) -> Result<String, DecodeError> {
    let datacenter = fields.string(&["Datacenter"])?;
    fields.skip(&["Peer"]);
    fields.finish()?;
    Ok(datacenter)
}
