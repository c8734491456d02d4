//! `/v1/event`: fires user events and lists recent ones.

use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use uuid::Uuid;

use remora_access::Resource;
use remora_cluster::Consistency;
use remora_go::regexp::PatternBudget;
use remora_state::{Command, CommandRejected, EventDef, Outcome, State, Topic};

use crate::blocking;
use crate::context::user_events::NumberedEvent;
use crate::http::error::{ConsulError, Result};
use crate::http::response;
use crate::request::{ConsulRequest, HttpResult, read_body};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct EventJson<'a> {
    #[serde(rename = "ID")]
    id: String,
    name: &'a str,
    payload: Option<String>,
    node_filter: &'a str,
    service_filter: &'a str,
    tag_filter: &'a str,
    version: u8,
    /// 0 in the response to the client that fires the event.
    #[serde(rename = "LTime")]
    number: u64,
}

impl<'a> EventJson<'a> {
    fn new(event: &'a EventDef, number: u64) -> EventJson<'a> {
        EventJson {
            id: Uuid::from_u128(event.id).to_string(),
            name: &event.name,
            payload: (!event.payload.is_empty()).then(|| STANDARD.encode(&event.payload)),
            node_filter: &event.node,
            service_filter: &event.service,
            tag_filter: &event.tag,
            version: 1,
            number,
        }
    }
}

pub async fn fire(call: ConsulRequest<'_>, body: Body) -> HttpResult {
    call.check_scope()?;
    let name = call.required("Missing name")?.into_owned();
    let payload = read_body(body).await?;
    let filter = |name: &str| call.params.get(name).unwrap_or_default().to_owned();
    let event = EventDef {
        id: crate::context::random_uuid(),
        name,
        payload,
        node: filter("node"),
        service: filter("service"),
        tag: filter("tag"),
    };
    check(&event)?;
    // Starts to collect events, so that this one is listed here even if no client has listed any
    // before.
    let state = call.frontend.cluster.read(Consistency::Local).await?;
    call.frontend.user_events.collect_new(&state, call.frontend.cluster.name());
    let fired = Command::EventFire(event.clone());
    match call.frontend.cluster.propose_for(&call.requester, fired).await? {
        Outcome::Refused(CommandRejected::EventTooLarge { max, .. }) => {
            Err(ConsulError::internal(format!(
                "1 error occurred:\n\t* error broadcasting event to segment \"\": user event exceeds \
             configured limit of {max} bytes before encoding\n\n"
            )))
        }
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => call.json(&EventJson::new(&event, 0)),
    }
}

fn check(event: &EventDef) -> Result<()> {
    if event.service.is_empty() && !event.tag.is_empty() {
        return Err(ConsulError::internal("Cannot provide tag filter without service filter"));
    }
    let mut budget = PatternBudget::default();
    for (what, pattern) in [("node", &event.node), ("service", &event.service), ("tag", &event.tag)]
    {
        budget
            .compile(pattern)
            .map_err(|error| ConsulError::internal(format!("Invalid {what} filter: {error}")))?;
    }
    Ok(())
}

/// Lists the events for this agent, oldest first. The index is not a counter: it changes whenever
/// the newest visible event does.
pub async fn list(call: ConsulRequest<'_>) -> HttpResult {
    let options = call.options()?;
    let name = call.params.non_empty("name");
    let matching_events = |state: &State| -> Result<Vec<NumberedEvent>> {
        call.frontend.user_events.collect_new(state, call.frontend.cluster.name());
        let acl_filter = call.acl_filter(state)?;
        let mut events = call.frontend.user_events.all();
        events.retain(|(_, event)| acl_filter.named(Resource::Event, &event.name));
        events.retain(|(_, event)| name.is_none_or(|name| event.name == name));
        Ok(events)
    };
    let mut state = call.frontend.cluster.read(Consistency::Local).await?;
    if options.index != 0 {
        let changed =
            |state: &State| !matching_events(state).is_ok_and(|it| index(&it) == options.index);
        state = blocking::until(&call, &options, vec![Topic::Events], changed).await?;
    }
    let events = matching_events(&state)?;
    let index = index(&events);
    let rows: Vec<EventJson<'_>> =
        events.iter().map(|(number, event)| EventJson::new(event, *number)).collect();
    let mut response = response::json(&rows, call.pretty());
    response::add_index(response.headers_mut(), index);
    Ok(response)
}

/// Combines both halves of the newest event's id with XOR. The result is never 0, because responses
/// never have that index.
fn index(events: &[NumberedEvent]) -> u64 {
    let newest = events.last().map_or(0, |(_, event)| event.id);
    ((newest >> 64) as u64 ^ newest as u64).max(1)
}
