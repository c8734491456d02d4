//! Translates `exec.env`: the variables that the app inherits, and those that are set for it.

use std::collections::BTreeMap;

use super::note::{Note, Place};
use super::settings::Block;
use super::yaml::{Map, Yaml};

/// The tools pass it on like any other variable, and Remora withholds it by default.
const TOKEN: &str = "CONSUL_HTTP_TOKEN";

/// The characters with a meaning in Go's `filepath.Match`.
const WILDCARDS: [char; 4] = ['*', '?', '[', '\\'];

/// The merged `env` blocks. The lists of several files add up.
#[derive(Default)]
pub(super) struct ExecEnv {
    /// The setting that hides all inherited variables, if any.
    pub(super) pristine: Option<Place>,
    custom: BTreeMap<String, String>,
    /// The setting that replaces `PATH`, if any.
    custom_path: Option<Place>,
    allowlist: Vec<(String, Place)>,
    denylist: Vec<(String, Place)>,
}

impl ExecEnv {
    pub(super) fn merge(&mut self, mut block: Block, notes: &mut Vec<Note>) {
        if let Some(pristine) = block.flag("pristine") {
            self.pristine = pristine.then(|| block.place_of("pristine"));
        }
        for entry in block.list("custom") {
            match entry.split_once('=') {
                Some((name, value)) if !name.is_empty() && !entry.contains('\0') => {
                    if name == "PATH" {
                        self.custom_path = Some(block.place_of("custom"));
                    }
                    self.custom.insert(name.to_owned(), value.to_owned());
                }
                _ => block.note("custom", "ignored an entry that is not NAME=value"),
            }
        }
        let mut patterns = |names: [&'static str; 2]| {
            let mut patterns = Vec::new();
            for name in names {
                let place = block.place_of(name);
                patterns.extend(block.list(name).into_iter().map(|it| (it, place.clone())));
            }
            patterns
        };
        self.allowlist.extend(patterns(["allowlist", "whitelist"]));
        self.denylist.extend(patterns(["denylist", "blacklist"]));
        notes.extend(block.finish(&[]));
    }

    /// Returns the settings that remove variables.
    pub(super) fn filters(&self) -> impl Iterator<Item = &Place> {
        let lists = self.allowlist.iter().chain(&self.denylist);
        self.pristine.iter().chain(lists.map(|(_, place)| place))
    }

    /// Returns the keys of the section `run`.
    pub(super) fn into_run(self, notes: &mut Vec<Note>) -> Map {
        // Remora has no denylist, so one hides all variables that are not passed by name.
        let hidden_by = self.filters().next();
        let passed = if self.pristine.is_some() { Vec::new() } else { self.passed(notes) };
        let mut run = Map::new();
        if let Some(place) = hidden_by {
            run.push(("clean_env", Yaml::flag(true)));
            if self.custom_path.is_none() && !passed.iter().any(|name| name == "PATH") {
                notes.push(place.note("the app still gets PATH"));
            }
        }
        if !passed.is_empty() {
            run.push(("pass_env", Yaml::list(passed)));
        }
        if let Some(place) = &self.custom_path {
            notes.push(place.note("the app's program is now looked up in this PATH, as written"));
        }
        if !self.custom.is_empty() {
            run.push(("set_env", Yaml::Pairs(self.custom)));
        }
        run
    }

    /// Returns the names for `pass_env`. In doubt, a variable is not passed.
    fn passed(&self, notes: &mut Vec<Note>) -> Vec<String> {
        let mut names = Vec::new();
        for (pattern, place) in &self.allowlist {
            if pattern.is_empty() || pattern.contains(WILDCARDS) || pattern.contains(['=', '\0']) {
                let reason = "list the names in `run.pass_env`, which takes no patterns";
                notes.push(place.note(format!("{pattern:?} is not passed: {reason}")));
            } else if !names.contains(pattern) {
                names.push(pattern.clone());
            }
        }
        if self.allowlist.is_empty() {
            names.push(TOKEN.to_owned());
        }
        for (pattern, place) in &self.denylist {
            names.retain(|name| !may_match(pattern, name));
            if self.allowlist.is_empty() {
                let reason =
                    "hides all inherited variables: list the needed ones in `run.pass_env`";
                notes.push(place.note(reason));
            } else if pattern.contains(WILDCARDS) {
                notes.push(place.note(format!("`run.pass_env` omits what {pattern:?} may match")));
            }
        }
        names
    }
}

/// Returns false if the pattern cannot match, judging by the text around its wildcards.
fn may_match(pattern: &str, name: &str) -> bool {
    let Some((start, _)) = pattern.split_once(WILDCARDS) else { return pattern == name };
    let end = pattern.rsplit(['*', '?', ']', '\\']).next().unwrap_or_default();
    name.starts_with(start) && name.ends_with(end)
}
