//! Prepared queries by id, name and session.

pub mod execute;
mod template;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use remora_access::Caller;
use remora_access::footprint::Tally;
use remora_go::regexp::{Pattern, PatternBudget};
use remora_model::{Digest, Index, QueryId, SessionId, limits};

use super::State;
use super::topic::{Topic, Touch};

/// The definition of a prepared query, as the client sent it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryDef {
    pub id: QueryId,
    /// In its original case; names compare case-insensitively. If it is empty, the query is found
    /// by its id only, or is the template for all names that no other query matches.
    pub name: String,
    /// The query is deleted when this session ends.
    pub session: Option<SessionId>,
    /// The hex digest of an ACL token's secret. The query returns what that token may see,
    /// regardless of the caller. If it is empty, the caller's permissions apply.
    pub token: String,
    pub template: QueryTemplate,
    pub target: QueryTarget,
    /// The TTL of DNS answers. `None` applies the TTL of the service.
    pub ttl: Option<Duration>,
    /// The TTL as the client wrote it.
    pub ttl_text: String,
}

/// Makes the query a template for all names that start with its own.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QueryTemplate {
    pub is_set: bool,
    pub regexp: String,
    pub remove_empty_tags: bool,
}

/// The service and the filters for its instances. A list that the client omitted is returned as
/// `null`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QueryTarget {
    pub service: String,
    pub nearest: i64,
    pub datacenters: Option<Vec<String>>,
    /// Other targets for failover, each a datacenter. Replaces the two fields above.
    pub elsewhere: Option<Vec<String>>,
    pub only_passing: bool,
    /// Checks that are ignored.
    pub ignored_checks: Option<Vec<String>>,
    /// The node whose instances are returned first: a name, `_agent` or `_ip`.
    pub near: String,
    /// Tags that an instance must have, or must not have if they start with `!`.
    pub tags: Option<Vec<String>>,
    pub node_meta: Option<BTreeMap<String, String>>,
    pub service_meta: Option<BTreeMap<String, String>>,
    /// Selects instances of the service mesh only. Remora has none.
    pub connect: bool,
}

/// A prepared query, with the indexes that created and last changed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryRow {
    pub def: QueryDef,
    pub create: Index,
    pub modified: Index,
}

/// Why a query was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum QueryRejected {
    #[error("Cannot modify non-existent prepared query: '{0}'")]
    NotFound(QueryId),
    #[error("there is a query {0} already")]
    Exists(QueryId),
    #[error("name '{0}' aliases an existing query name")]
    NameTaken(String),
    #[error("name '{0}' aliases an existing query ID")]
    NameIsId(String),
    #[error("a query with an empty name already exists")]
    CatchAllTaken,
    #[error("there are {0} prepared queries, and no more are kept: delete some")]
    TooMany(usize),
    #[error("there are {0} prepared queries with a Regexp, and no more are kept: delete some")]
    TooManyPatterns(usize),
    #[error("a prepared query has at most {max} bytes of text, this one has {len}")]
    TooLarge { len: usize, max: usize },
}

impl QueryDef {
    /// Returns the bytes of all its strings.
    pub fn size(&self) -> usize {
        let mut def = self.clone();
        let inside: usize =
            template::texts(&mut def.target).iter().map(|(_, text)| text.len()).sum();
        let of = [&self.target.node_meta, &self.target.service_meta];
        let keys: usize =
            of.into_iter().flatten().flat_map(|map| map.keys()).map(String::len).sum();
        let others = [&self.name, &self.token, &self.template.regexp, &self.ttl_text];
        inside + keys + others.iter().map(|text| text.len()).sum::<usize>()
    }

    /// Returns the number of entries in all its lists and maps.
    pub fn item_count(&self) -> usize {
        let QueryTarget { datacenters, elsewhere, ignored_checks, tags, .. } = &self.target;
        let lists = [datacenters, elsewhere, ignored_checks, tags].into_iter().flatten();
        let maps = [&self.target.node_meta, &self.target.service_meta].into_iter().flatten();
        lists.map(Vec::len).sum::<usize>() + maps.map(BTreeMap::len).sum::<usize>()
    }

    /// Returns true if the query has a name that ACL rules can match. Other queries are known by
    /// their id only.
    pub fn is_named(&self) -> bool {
        !self.name.is_empty() || self.template.is_set
    }

    /// Returns the caller whose permissions apply, if it isn't the one that executes the query.
    pub fn caller(&self) -> Option<Caller> {
        let held = || Digest::parse(&self.token).map_or(Caller::InvalidToken, Caller::TokenHash);
        (!self.token.is_empty()).then(held)
    }

    /// Returns the error in the query's template, if it is one and has an error. `level` is the
    /// cluster's feature level.
    pub fn template_error(&self, level: u32) -> Option<String> {
        template::find_error(self, level)
    }

    fn folded(&self) -> String {
        self.name.to_ascii_lowercase()
    }
}

/// The table of prepared queries, with its lookups by name and session.
#[derive(Clone, Default)]
pub(super) struct Queries {
    pub(super) rows: OrdMap<QueryId, Arc<QueryRow>>,
    /// The index at which a query was last created, changed or deleted.
    pub(super) index: Index,
    /// Derived: the queries with a name, and the template without one.
    names: OrdMap<String, QueryId>,
    /// Derived: the compiled patterns of templates. One that doesn't compile has an entry too, so
    /// that the count in [`Queries::check`] is the same whatever syntax a release accepts.
    patterns: OrdMap<QueryId, Option<Arc<Pattern>>>,
    /// Derived: the queries of each session.
    of_sessions: OrdSet<(SessionId, QueryId)>,
    /// Derived: the memory of all rows.
    pub(super) tally: Tally,
}

impl Queries {
    pub(super) fn apply_query(
        &mut self,
        id: QueryId,
        row: Option<&Arc<QueryRow>>,
        touch: &mut Touch,
    ) {
        touch.mark(&mut self.index, Topic::Queries);
        let old = self.tally.put(&mut self.rows, &id, row);
        if let Some(QueryRow { def, .. }) = old.as_deref() {
            if self.names.get(&def.folded()) == Some(&id) {
                self.names.remove(&def.folded());
            }
            self.patterns.remove(&id);
            if let Some(session) = def.session {
                self.of_sessions.remove(&(session, id));
            }
        }
        let Some(QueryRow { def, .. }) = row.map(|row| &**row) else { return };
        if def.is_named() {
            self.names.insert(def.folded(), id);
        }
        if def.template.is_set && !def.template.regexp.is_empty() {
            let pattern = PatternBudget::unlimited().compile_groups(&def.template.regexp);
            self.patterns.insert(id, pattern.ok().map(Arc::new));
        }
        if let Some(session) = def.session {
            self.of_sessions.insert((session, id));
        }
    }

    /// Checks that the query doesn't conflict with the others, and that it is within the limits.
    pub(super) fn check(&self, def: &QueryDef) -> Result<(), QueryRejected> {
        let name = || def.name.clone();
        let (len, max) = (def.size(), limits::QUERY);
        if len > max {
            return Err(QueryRejected::TooLarge { len, max });
        }
        if def.is_named() && self.names.get(&def.folded()).is_some_and(|id| *id != def.id) {
            return Err(match def.name.is_empty() {
                true => QueryRejected::CatchAllTaken,
                false => QueryRejected::NameTaken(name()),
            });
        }
        if QueryId::parse(&def.name).is_some_and(|id| self.rows.contains_key(&id)) {
            return Err(QueryRejected::NameIsId(name()));
        }
        if self.rows.len() >= limits::QUERIES && !self.rows.contains_key(&def.id) {
            return Err(QueryRejected::TooMany(self.rows.len()));
        }
        let has_pattern = !def.template.regexp.is_empty();
        let patterns = self.patterns.len();
        if has_pattern && patterns >= limits::QUERY_PATTERNS && !self.patterns.contains_key(&def.id)
        {
            return Err(QueryRejected::TooManyPatterns(patterns));
        }
        Ok(())
    }
}

impl State {
    /// Returns the query with this id.
    pub fn query(&self, id: QueryId) -> Option<&Arc<QueryRow>> {
        self.queries.rows.get(&id)
    }

    /// Returns all prepared queries, ordered by id.
    pub fn queries(&self) -> impl Iterator<Item = &Arc<QueryRow>> {
        self.queries.rows.values()
    }

    /// Returns the queries that are deleted with a session, ordered by id.
    pub fn session_queries(&self, session: SessionId) -> impl Iterator<Item = QueryId> {
        let all = self.queries.of_sessions.range((session, QueryId(0))..);
        all.take_while(move |(of, _)| *of == session).map(|(_, id)| *id)
    }

    /// Returns the index of `query`.
    pub fn queries_index(&self) -> Index {
        self.queries.index
    }

    /// Returns the query with this id, or with this name in any case, or else the template with the
    /// longest name that is a prefix of `asked`. Templates are filled in. A template can't be found
    /// by its id, because it would have no name to be filled in with.
    pub fn find_query(&self, asked: &str) -> Option<Arc<QueryRow>> {
        if let Some(row) = QueryId::parse(asked).and_then(|id| self.query(id)) {
            return (!row.def.template.is_set).then(|| row.clone());
        }
        let folded = asked.to_ascii_lowercase();
        let named = self.queries.names.get(&folded).and_then(|id| self.query(*id));
        // A template repeats the name for each of its variables.
        if asked.len() > limits::QUERY_NAME {
            return named.filter(|row| !row.def.template.is_set).cloned();
        }
        if let Some(row) = named {
            return Some(self.filled_in(row, asked));
        }
        let prefixes = (0..=folded.len()).rev().filter_map(|end| folded.get(..end));
        let row = prefixes
            .filter_map(|prefix| self.query(*self.queries.names.get(prefix)?))
            .find(|row| row.def.template.is_set)?;
        Some(self.filled_in(row, asked))
    }

    fn filled_in(&self, row: &Arc<QueryRow>, asked: &str) -> Arc<QueryRow> {
        if !row.def.template.is_set {
            return row.clone();
        }
        let pattern = self.queries.patterns.get(&row.def.id);
        let mut row = QueryRow::clone(row);
        template::fill_in(&mut row.def, pattern.and_then(Option::as_deref), asked);
        Arc::new(row)
    }
}
