//! Parses consul-template's queries for keys, services and nodes: `tag.web@dc1~node|passing`.

use crate::go::machine::{Machine, Stop};

/// A parsed query: a name and its filter.
pub(super) struct Query<'a> {
    pub(super) name: &'a str,
    pub(super) filter: Option<&'a str>,
}

impl<'a> Query<'a> {
    /// Takes `|filter`, `~near`, `@datacenter` and `?namespace` off a name.
    pub(super) fn parse(machine: &Machine<'_>, text: &'a str) -> Result<Query<'a>, Stop> {
        let (rest, filter) = match text.split_once('|') {
            Some((rest, filter)) => (rest, Some(filter)),
            None => (text, None),
        };
        // All instances are listed by node: an agent doesn't measure how far the others are.
        let rest = rest.split_once('~').map_or(rest, |(rest, _)| rest);
        let name = Query::local(machine, rest)?;
        Ok(Query { name, filter })
    }

    /// Takes `@datacenter` off a name. Only the own datacenter can be read.
    pub(super) fn local(machine: &Machine<'_>, text: &'a str) -> Result<&'a str, Stop> {
        let (name, place) = text.split_once('@').unwrap_or((text, ""));
        let own = machine.session.datacenter();
        if !place.is_empty() && place != own {
            return Err(format!(
                "{text:?} asks for the datacenter {place:?}: only {own:?}, the own one, can be read"
            )
            .into());
        }
        match name.split_once('?') {
            Some((_, query)) if !query.is_empty() => {
                Err(format!("{text:?}: there are no namespaces, partitions and peers").into())
            }
            Some((name, _)) => Ok(name),
            None => Ok(name),
        }
    }
}
