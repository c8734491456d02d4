//! Parses consul-template's queries for keys, services and nodes: `tag.web@dc1~node|passing`.

use crate::go::machine::{Machine, Stop};

/// A parsed query: a name, its datacenter and its filter.
pub(super) struct Query<'a> {
    pub(super) name: &'a str,
    pub(super) datacenter: Option<&'a str>,
    pub(super) filter: Option<&'a str>,
}

impl<'a> Query<'a> {
    /// Takes `|filter`, `~near`, `@datacenter` and `?namespace` off a name.
    pub(super) fn parse(text: &'a str) -> Result<Query<'a>, Stop> {
        let filter = text.split_once('|').map(|(_, filter)| filter);
        // All instances are listed by node: an agent doesn't measure how far the others are.
        let rest = text.split_once(['|', '~']).map_or(text, |(rest, _)| rest);
        let (name, datacenter) = split_datacenter(rest)?;
        Ok(Query { name, datacenter, filter })
    }

    /// Takes `@datacenter` off the name of a key. Links replicate no keys.
    pub(super) fn local(machine: &Machine<'_>, text: &'a str) -> Result<&'a str, Stop> {
        let (name, datacenter) = split_datacenter(text)?;
        let own = machine.session.datacenter();
        if datacenter.is_some_and(|datacenter| datacenter != own) {
            let why = format!("templates can read only the keys of their own datacenter, {own:?}");
            return Err(format!("{text:?}: {why}").into());
        }
        Ok(name)
    }
}

fn split_datacenter(text: &str) -> Result<(&str, Option<&str>), Stop> {
    let (name, datacenter) = text.split_once('@').unwrap_or((text, ""));
    let (name, scope) = name.split_once('?').unwrap_or((name, ""));
    if !scope.is_empty() {
        return Err(format!("{text:?}: there are no namespaces, partitions and peers").into());
    }
    Ok((name, Some(datacenter).filter(|name| !name.is_empty())))
}
