//! Renders a template with the data of an agent: renders, fetches what the template has read, and
//! repeats until it reads nothing new.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;

use remora_admin_api::{TemplateAgent, TemplateData};
use remora_client::{Client, Error, Listing, TemplateSubject, Visibility};
use remora_files::environment;
use remora_model::limits::RENDER_ROUNDS;
use remora_render::{
    Dependency, Error as RenderError, OWN_DATACENTER, OWN_NODE, Outcome, Template,
};
use remora_state::State;

use super::partial_state::{PartialState, key_range};
use super::render_once;
use crate::cli::console::visibility::staleness;
use crate::cli::{CliError, Result, runtime};

const MAX_CONCURRENT_READS: usize = 16;

/// The result of fetching one dependency.
enum Fetched {
    Complete,
    /// The services or the nodes, as far as the caller may see them.
    List {
        is_empty: bool,
        visibility: Visibility,
    },
    /// The state has the denial, and the template fails if it needs these keys.
    KeysDenied,
    Failed(String),
}

type Reply = remora_client::Result<Listing<TemplateData>>;
type Results = BTreeMap<Dependency, Fetched>;

pub(super) fn render(api: &Client, template: &Template) -> Result<Outcome> {
    // Rendering stays outside of the runtime, because some functions of templates start their own.
    let runtime = runtime()?;
    let name = template.name();
    let mut environment = environment();
    let mut state = PartialState::default();
    match runtime.block_on(api.template_agent()) {
        Ok(TemplateAgent { node, datacenter, links }) => {
            links.into_iter().for_each(|(name, is_readable)| state.add_link(name, is_readable));
            environment.insert(OWN_NODE.to_owned(), node);
            environment.insert(OWN_DATACENTER.to_owned(), datacenter);
        }
        Err(failure) if api.is_denial(&failure) => return Err(failure.into()),
        Err(failure) => return render_without_agent(template, explain(failure)),
    }
    let mut results = Results::from([(Dependency::Datacenters, Fetched::Complete)]);
    let mut ages = BTreeMap::new();
    for _ in 0..RENDER_ROUNDS {
        let mut rendering = render_once(template, state.snapshot(), environment.clone());
        let new: Vec<&Dependency> =
            rendering.reads.iter().filter(|read| !results.contains_key(*read)).collect();
        if new.is_empty() {
            // Earlier renderings have taken branches for missing data. Their reads do not count.
            let warnings =
                check_reads(&rendering.reads, &results).map_err(|why| anyhow!("{name}: {why}"))?;
            warnings.iter().for_each(|warning| note!("remora: {name}: {warning}"));
            for (datacenter, age) in ages {
                if rendering.reads.iter().any(|read| read.split().0 == Some(&datacenter)) {
                    note!("remora: {name}: {}", staleness(&datacenter, age));
                }
            }
            if let Some(keys) = &rendering.denied
                && let Outcome::Failed(RenderError::Evaluation { what, .. }) =
                    &mut rendering.outcome
            {
                // The state attributes a denial to an agent's policies, but here it is the caller's.
                *what = format!("permission denied: the token may not read {}", keys.description);
            } else if let Some(warning) = warn_of_spellings(&rendering.reads, &results) {
                note!("remora: {name}: {warning}");
            }
            return Ok(rendering.outcome);
        }
        let replies = runtime.block_on(fetch(api, &new))?;
        for (read, reply) in new.into_iter().zip(replies) {
            let age = reply.as_ref().ok().and_then(|listing| listing.age);
            ages.extend(read.split().0.cloned().zip(age));
            results.insert(read.clone(), store(&mut state, read, reply));
        }
    }
    Err(anyhow!("{name} still reads new keys or services after {RENDER_ROUNDS} renderings").into())
}

/// Renders a template that reads nothing from the cluster. For any other, returns `failure`.
fn render_without_agent(template: &Template, failure: CliError) -> Result<Outcome> {
    let mut rendering = render_once(template, State::default(), environment());
    rendering.reads.remove(&Dependency::Datacenters);
    match rendering.outcome {
        Outcome::Text(_) if rendering.reads.is_empty() => {
            note!("remora: rendered without an agent, so its node and datacenter are unknown");
            Ok(rendering.outcome)
        }
        Outcome::Failed(_) if rendering.reads.is_empty() => {
            note!("remora: {}", failure.error);
            Ok(rendering.outcome)
        }
        _ => Err(failure),
    }
}

/// Returns the responses in the order of the reads. Fails if a request has no response.
async fn fetch(api: &Client, reads: &[&Dependency]) -> Result<Vec<Reply>> {
    let requests = stream::iter(reads).map(async |read| {
        match api.template_data(subject(read), read.split().0.map(|name| &**name)).await {
            Err(error) if error.status().is_none() => Err(error.into()),
            reply => Ok(reply),
        }
    });
    requests.buffered(MAX_CONCURRENT_READS).try_collect().await
}

fn subject(read: &Dependency) -> TemplateSubject<'_> {
    match read {
        Dependency::Key(key) => TemplateSubject::Key(key),
        Dependency::Prefix(prefix) => TemplateSubject::Prefix(prefix),
        Dependency::Service(name) => TemplateSubject::Service(name.as_str()),
        Dependency::Services => TemplateSubject::Services,
        Dependency::Nodes => TemplateSubject::Nodes,
        Dependency::Linked(_, read) => subject(read),
        Dependency::Datacenters => unreachable!("the datacenters are known before the first read"),
    }
}

fn explain(error: Error) -> CliError {
    if error.has_status(StatusCode::NOT_FOUND) {
        return anyhow!("the agent or its server is too old to serve the data of templates").into();
    }
    error.into()
}

/// Adds the rows of a response to the state.
fn store(state: &mut PartialState, read: &Dependency, reply: Reply) -> Fetched {
    if reply.as_ref().is_err_and(|error| error.has_status(StatusCode::FORBIDDEN))
        && let Some(range) = key_range(read)
    {
        state.deny(range);
        return Fetched::KeysDenied;
    }
    match reply {
        Ok(Listing { items: data, visibility, .. }) => {
            let is_empty = data.services.is_empty() && data.nodes.is_empty();
            state.insert(read, data);
            match read.split().1 {
                Dependency::Services | Dependency::Nodes => Fetched::List { is_empty, visibility },
                _ => Fetched::Complete,
            }
        }
        Err(error) => Fetched::Failed(explain(error).error.to_string()),
    }
}

/// Returns an error if a rendering lacks data that it has read, and a warning for each list that
/// ACLs have filtered.
fn check_reads(reads: &BTreeSet<Dependency>, results: &Results) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for (read, result) in results.iter().filter(|(read, _)| reads.contains(*read)) {
        let subject = describe(read);
        match result {
            Fetched::Complete | Fetched::KeysDenied => {}
            Fetched::Failed(why) => bail!("cannot read {subject}: {why}"),
            Fetched::List { is_empty, visibility } => {
                let Some(why) = visibility.why() else { continue };
                // `node` reads the services, too, whether the template uses them or not.
                let may_be_unused =
                    *read == Dependency::Services && reads.contains(&Dependency::Nodes);
                ensure!(!*is_empty || may_be_unused, "cannot read {subject}: {why}");
                warnings.push(format!("{subject} may be incomplete: {why}"));
            }
        }
    }
    Ok(warnings)
}

/// Returns a warning if a rendering has skipped spellings of a path that an agent may read. The
/// reads do not contain the spellings after a key that was found.
fn warn_of_spellings(reads: &BTreeSet<Dependency>, results: &Results) -> Option<String> {
    // A path also probes the default rule with the empty key, and looks for doubled slashes.
    let is_spelling = |read: &&Dependency| match read {
        Dependency::Key(key) => !key.is_empty(),
        Dependency::Prefix(prefix) => !prefix.ends_with("//"),
        _ => false,
    };
    let is_denied = |read: &&Dependency| matches!(results.get(*read), Some(Fetched::KeysDenied));
    let denied: Vec<String> =
        reads.iter().filter(is_spelling).filter(is_denied).map(describe).collect();
    (!denied.is_empty()).then(|| {
        format!("an agent may write another text: the token may not read {}", denied.join(", "))
    })
}

fn describe(read: &Dependency) -> String {
    match read {
        Dependency::Key(key) => format!("the key {key:?}"),
        Dependency::Prefix(prefix) => format!("every key below {prefix:?}"),
        Dependency::Service(name) => format!("the service {:?}", name.as_str()),
        Dependency::Services => "the list of services".to_owned(),
        Dependency::Nodes => "the list of nodes".to_owned(),
        Dependency::Datacenters => "the list of datacenters".to_owned(),
        Dependency::Linked(datacenter, read) => format!("{} in {datacenter}", describe(read)),
    }
}

#[cfg(test)]
mod tests {
    use remora_admin_api::TemplateKey;
    use remora_render::{Engine, Syntax};

    use super::*;
    use crate::cli::commands::render::partial_state::state_of_keys;

    #[test]
    fn a_filtered_list_is_a_warning_or_if_it_is_empty_an_error() {
        let list = |is_empty, visibility| Fetched::List { is_empty, visibility };
        let services = |is_empty| (Dependency::Services, list(is_empty, Visibility::Filtered));
        let nodes = |is_empty, visibility| (Dependency::Nodes, list(is_empty, visibility));
        for (results, warnings) in [
            (vec![services(false)], Some(1)),
            (vec![services(true)], None),
            (vec![services(true), nodes(false, Visibility::Complete)], Some(1)),
            (vec![nodes(true, Visibility::Unknown)], None),
            (vec![nodes(true, Visibility::Complete)], Some(0)),
        ] {
            let results: Results = results.into_iter().collect();
            let reads = results.keys().cloned().collect();
            assert_eq!(check_reads(&reads, &results).ok().map(|all| all.len()), warnings);
        }
    }

    #[test]
    fn one_warning_names_the_denied_spellings_that_can_change_the_text() {
        // The token may read only below `app/`, which has the key `app/a`.
        let warning = |source: &str| {
            let engine = Engine::Confd { prefix: "/app".to_owned() };
            let syntax = Syntax { engine, ..Syntax::default() };
            let template = Template::compile_as("t", source.as_bytes(), &syntax).unwrap();
            let key = TemplateKey {
                key: "app/a".into(),
                value: "1".into(),
                flags: 0,
                create: 2,
                modified: 2,
                lock: None,
            };
            let state = state_of_keys([key].into_iter());
            let mut reads = render_once(&template, state, BTreeMap::new()).reads;
            reads.insert(Dependency::Key(String::new()));
            let fetch = |read: &Dependency| match read {
                Dependency::Key(text) | Dependency::Prefix(text) if text.starts_with("app/") => {
                    (read.clone(), Fetched::Complete)
                }
                _ => (read.clone(), Fetched::KeysDenied),
            };
            warn_of_spellings(&reads, &reads.iter().map(fetch).collect())
        };
        assert_eq!(warning(r#"{{ getv "/a" }}"#), None);
        let both = warning(r#"{{ getv "/a" }} {{ getv "/b" "" }} {{ getvs "/*" }}"#).unwrap();
        assert!(both.ends_with(r#"read the key "/app/b", every key below "/app/""#), "{both}");
    }
}
