//! The environment variables that stand in for the agent's flags.
//!
//! For a Service named `remora` or `remora-...`, Kubernetes sets variables that end in `_PORT`,
//! `_SERVICE_HOST` and the like. No name here may have such a form. `REMORA_SERVICE` belongs to
//! `remora watch`.

use std::collections::BTreeMap;
use std::env::{self, VarError};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use serde::de::DeserializeOwned;
use serde_json::Value;

use remora_config::{Pod, parse_as};

use super::entries::parse_section;

pub(super) const NODE: &str = "REMORA_NODE";
pub(super) const SERVICES: &str = "REMORA_SERVICES";
pub(super) const UPSTREAMS: &str = "REMORA_UPSTREAMS";
pub(super) const TEMPLATES: &str = "REMORA_TEMPLATES";
pub(super) const SIDECAR: &str = "REMORA_SIDECAR";
pub(super) const CONFIG_YAML: &str = "REMORA_CONFIG_YAML";
pub(super) const JOIN: &str = "REMORA_JOIN";
pub(super) const DATACENTER: &str = "REMORA_DATACENTER";
pub(super) const NAMESPACE: &str = remora_render::OWN_NAMESPACE;
pub(super) const CONTAINERS: &str = "REMORA_CONTAINERS";
pub(super) const READINESS_FILE: &str = "REMORA_READINESS_FILE";
/// The chart sets these two in its sidecars.
pub(super) const POD_NAMESPACE: &str = "POD_NAMESPACE";
pub(super) const POD_IP: &str = "POD_IP";
/// The chart sets this in its servers.
pub(super) const POD_REVISION: &str = "POD_REVISION";

/// The variables that describe one agent, not its cluster. Its commands do not inherit them: a
/// nested agent would claim the same name, services and ports, or start the same app again.
pub(super) const OF_THIS_AGENT: &[&str] =
    &[NODE, SERVICES, UPSTREAMS, TEMPLATES, SIDECAR, CONFIG_YAML, CONTAINERS, READINESS_FILE];

/// The variables that are set. An empty one counts as unset.
pub(super) struct Variables(BTreeMap<&'static str, String>);

/// The values of a setting, with the flag or variable that they come from.
pub(super) struct Values {
    pub(super) source: &'static str,
    pub(super) texts: Vec<String>,
}

impl Values {
    /// Parses each value. `to_json` gets the source, for its errors.
    pub(super) fn parse<T: DeserializeOwned>(
        &self,
        to_json: impl Fn(&str, &str) -> Result<Value>,
    ) -> Result<Vec<T>> {
        let source = self.source;
        self.texts.iter().map(|text| parse_section(source, &to_json(source, text)?)).collect()
    }
}

impl Variables {
    pub(super) fn of_this_process() -> Result<Variables> {
        let mut set = BTreeMap::new();
        for name in OF_THIS_AGENT.iter().copied().chain([
            JOIN,
            DATACENTER,
            NAMESPACE,
            POD_NAMESPACE,
            POD_IP,
            POD_REVISION,
        ]) {
            match env::var(name) {
                Ok(value) if !value.trim().is_empty() => drop(set.insert(name, value)),
                Ok(_) | Err(VarError::NotPresent) => {}
                Err(VarError::NotUnicode(_)) => bail!("{name}: it is not UTF-8"),
            }
        }
        Ok(Variables(set))
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the value of a flag, or else of its variable, with the name of the one that is set.
    pub(super) fn value<'a>(
        &'a self,
        flag: &'static str,
        given: Option<&'a str>,
        name: &'static str,
    ) -> Option<(&'static str, &'a str)> {
        given.map(|text| (flag, text)).or_else(|| Some((name, self.text(name)?.trim())))
    }

    /// Returns the values of a repeated flag, or else the list in its variable.
    pub(super) fn list(&self, flag: &'static str, given: &[String], name: &'static str) -> Values {
        match self.text(name) {
            Some(text) if given.is_empty() => {
                Values { source: name, texts: split_list(text, name == TEMPLATES) }
            }
            _ => Values { source: flag, texts: given.to_vec() },
        }
    }

    /// Returns the pod that the injection has described, if this is an injected sidecar.
    pub(super) fn pod(&self) -> Result<Option<Pod>> {
        let Some(containers) = self.text(CONTAINERS) else { return Ok(None) };
        let ip = self.text(POD_IP).unwrap_or_default().parse();
        let ip = ip.with_context(|| format!("{CONTAINERS} needs the pod's address in {POD_IP}"))?;
        let containers = parse_as(Path::new(CONTAINERS), containers)?;
        Ok(Some(Pod { ip, containers, readiness_file: self.text(READINESS_FILE).map(Into::into) }))
    }

    pub(super) fn is_true(&self, name: &str) -> Result<bool> {
        let text = self.text(name).unwrap_or("false").trim();
        match text.to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => Ok(true),
            "false" | "0" | "no" | "off" => Ok(false),
            _ => bail!("{name}: {text:?} is neither true nor false"),
        }
    }
}

/// Splits at commas, line breaks and spaces. With `has_commands`, the spaces after the second colon
/// of an item belong to it.
fn split_list(text: &str, has_commands: bool) -> Vec<String> {
    let mut items = Vec::new();
    for part in text.split([',', '\n']) {
        let mut rest = part.trim();
        while let Some((word, after)) = rest.split_once(char::is_whitespace)
            && !(has_commands && word.matches(':').count() >= 2)
        {
            items.push(word.to_owned());
            rest = after.trim_start();
        }
        if !rest.is_empty() {
            items.push(rest.to_owned());
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(name: &'static str, value: &str) -> Variables {
        Variables([(name, value.to_owned())].into())
    }

    #[test]
    fn lists_are_separated_by_commas_and_white_space() {
        for (name, text, expected) in [
            (SERVICES, "a:1,b:2/c", "a:1|b:2/c"),
            (SERVICES, " a:1 ,\tb:2\r\n c:3, ", "a:1|b:2|c:3"),
            (JOIN, "[fd00::1]:1 [fd00::2]:1", "[fd00::1]:1|[fd00::2]:1"),
            (TEMPLATES, "a:b c:d:nginx -s reload, e:f", "a:b|c:d:nginx -s reload|e:f"),
        ] {
            assert_eq!(variables(name, text).list("--flag", &[], name).texts.join("|"), expected);
        }
    }

    #[test]
    fn a_flag_replaces_its_variable() {
        let set = variables(NODE, " a\n");
        assert_eq!(set.value("--node", None, NODE), Some((NODE, "a")));
        assert_eq!(set.value("--node", Some("b"), NODE), Some(("--node", "b")));
        let join = variables(JOIN, "a:1 b:1").list("--join", &["c:1".to_owned()], JOIN);
        assert_eq!((join.source, join.texts.join("|").as_str()), ("--join", "c:1"));
    }

    #[test]
    fn a_switch_is_true_or_false() {
        assert_eq!(variables(SIDECAR, "True").is_true(SIDECAR).ok(), Some(true));
        assert_eq!(variables(SIDECAR, "0").is_true(SIDECAR).ok(), Some(false));
        assert_eq!(variables(NODE, "a").is_true(SIDECAR).ok(), Some(false));
        assert!(variables(SIDECAR, "ture").is_true(SIDECAR).is_err());
    }
}
