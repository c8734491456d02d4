//! The environment variables of the app, made from keys.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;

use rustix::process::{Resource, getrlimit};

use remora_cluster::Cluster;
use remora_config::EnvNames;
use remora_model::{KeyPath, NamedKey, PathDialect};
use remora_replica::Watch;
use remora_state::{NotHeld, State, Topic};

/// Linux's MAX_ARG_STRLEN: the maximum size of `NAME=VALUE` with its final NUL byte.
const MAX_VARIABLE: usize = 128 * 1024;
/// The maximum size of all arguments and variables, however large the stack may be.
const MAX_EXEC_SIZE: usize = 6 * 1024 * 1024;
/// Space for the paths of the program and of its interpreter, which the kernel counts too.
const PROGRAM_PATHS: usize = 4096;
/// The number of keys that the error about the total size names.
const LARGEST_SHOWN: usize = 3;

pub(super) type Variables = BTreeMap<OsString, OsString>;

/// The variables that come from keys.
#[derive(Debug, Clone, Default)]
pub(super) struct KeyVariables {
    pub(super) variables: Variables,
    /// The keys that the app does not get. The caller logs them.
    pub(super) warnings: Vec<EnvWarning>,
    /// The key of each variable.
    keys: BTreeMap<OsString, String>,
    /// For each variable, another key that gives it a different value.
    rivals: BTreeMap<OsString, String>,
}

/// Why no command can start with the variables.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum EnvError {
    #[error(transparent)]
    NotHeld(#[from] NotHeld),
    #[error(
        "the key {key:?} is too large for an environment variable: {size} bytes with its name, at \
         most {MAX_VARIABLE} fit; write it to a file with `files`"
    )]
    VariableTooLarge { key: String, size: usize },
    #[error(
        "the environment and the arguments have {size} bytes, at most {max} fit; the largest keys \
         are {largest:?}"
    )]
    TotalTooLarge { size: usize, max: usize, largest: Vec<String> },
    #[error(
        "the keys {first:?} and {second:?} have different values, but both become {name:?}: \
         delete one, or keep them apart with `--env-names keep`"
    )]
    Ambiguous { first: String, second: String, name: OsString },
}

/// A key that the app does not get. These are not errors, because one stray key would otherwise
/// keep every app that shares the prefix from starting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum EnvWarning {
    #[error("there are no keys below {0:?}, so it sets no variable")]
    NoKeys(String),
    #[error("the key {0:?} sets no variable: its value contains a NUL byte")]
    NulInValue(String),
    #[error("the key {0:?} sets no variable: a variable's name cannot contain `=` or a NUL byte")]
    InvalidName(String),
    #[error("the key {0:?} sets no variable: it ends in a slash, so it is a folder")]
    Folder(String),
    #[error("the key {0:?} sets no variable: an earlier spelling of the prefix has the same name")]
    Shadowed(String),
    #[error("the key {lost:?} sets no variable: the key {kept:?} also becomes {name:?}")]
    Collision { lost: String, kept: String, name: OsString },
}

impl EnvWarning {
    /// Returns whether the app lacks a value that was meant for it.
    pub(super) fn loses_value(&self) -> bool {
        match self {
            Self::NulInValue(_) | Self::InvalidName(_) | Self::Collision { .. } => true,
            Self::NoKeys(_) | Self::Folder(_) | Self::Shadowed(_) => false,
        }
    }
}

/// Returns the keys below the prefixes as variables, with their values byte for byte. Of two
/// prefixes the later one wins, and of two keys of one prefix the one whose name sorts last.
pub(super) fn variables(
    state: &State,
    prefixes: &[String],
    names: EnvNames,
) -> Result<KeyVariables, EnvError> {
    let mut result = KeyVariables::default();
    for prefix in prefixes {
        result.add_folder(state, &readable_folder(state, prefix)?, names);
    }
    // Checked last, because a later prefix may replace a value that is too large.
    if let Some((size, key)) = result.sizes().find(|(size, _)| *size > MAX_VARIABLE) {
        return Err(EnvError::VariableTooLarge { key: key.clone(), size });
    }
    Ok(result)
}

impl KeyVariables {
    fn add_folder(&mut self, state: &State, folder: &KeyPath, names: EnvNames) {
        let listing = folder.list(|range| state.keys_in(range));
        if listing.keys.is_empty() {
            self.warnings.push(EnvWarning::NoKeys(folder.name().to_owned()));
        }
        let with_value = listing.folder_keys.iter().filter(|found| !found.row.value.is_empty());
        self.warnings.extend(with_value.map(key_text).map(EnvWarning::Folder));
        self.warnings.extend(listing.shadowed.iter().map(key_text).map(EnvWarning::Shadowed));
        let mut keys = BTreeMap::new();
        for found in &listing.keys {
            let key = key_text(found);
            let Some(name) = names.variable_name(&found.name) else {
                self.warnings.push(EnvWarning::InvalidName(key));
                continue;
            };
            if found.row.value.contains(&0) {
                self.warnings.push(EnvWarning::NulInValue(key));
                continue;
            }
            let value = OsString::from_vec(found.row.value.to_vec());
            let differs = self.variables.get(&name) != Some(&value);
            self.variables.insert(name.clone(), value);
            let Some(lost) = keys.insert(name.clone(), key.clone()) else {
                // This prefix overrides the earlier ones, however they disagree.
                self.rivals.remove(&name);
                continue;
            };
            if differs {
                self.rivals.insert(name.clone(), lost.clone());
            }
            self.warnings.push(EnvWarning::Collision { lost, kept: key, name });
        }
        self.keys.extend(keys);
    }

    /// Checks that no variable has two values, unless `set_env` overrides it. The app could not
    /// notice that it has the wrong one.
    pub(super) fn check_unambiguous(
        &self,
        set_env: &BTreeMap<String, String>,
    ) -> Result<(), EnvError> {
        for (name, second) in &self.keys {
            let is_overridden = name.to_str().is_some_and(|name| set_env.contains_key(name));
            if !is_overridden && let Some(first) = self.rivals.get(name) {
                let (first, second) = (first.clone(), second.clone());
                return Err(EnvError::Ambiguous { first, second, name: name.clone() });
            }
        }
        Ok(())
    }

    /// Returns the key that sets a variable.
    pub(super) fn key_of(&self, name: &str) -> Option<&String> {
        self.keys.get(OsStr::new(name))
    }

    /// Returns the size and the key of each variable.
    fn sizes(&self) -> impl Iterator<Item = (usize, &String)> {
        self.variables
            .iter()
            .filter_map(|(name, value)| Some((variable_size(name, value), self.keys.get(name)?)))
    }

    /// Checks that `argv` can start with `environment`: these variables and all others that the
    /// command gets. `max` comes from [`exec_limit`].
    pub(super) fn check_size(
        &self,
        argv: &[String],
        environment: &Variables,
        max: usize,
    ) -> Result<(), EnvError> {
        let arguments = argv.iter().map(|argument| argument.len() + 1);
        let variables = environment.iter().map(|(name, value)| variable_size(name, value));
        let with_pointers = arguments.chain(variables).map(|size| size + size_of::<usize>());
        let size = PROGRAM_PATHS + with_pointers.sum::<usize>();
        // Without keys there is none to name, and the kernel's own error is exact.
        if size <= max || self.variables.is_empty() {
            return Ok(());
        }
        let mut sizes: Vec<(usize, &String)> = self.sizes().collect();
        sizes.sort_by_key(|(size, _)| std::cmp::Reverse(*size));
        let largest = sizes.into_iter().take(LARGEST_SHOWN).map(|(_, key)| key.clone()).collect();
        Err(EnvError::TotalTooLarge { size, max, largest })
    }
}

fn key_text<R>(found: &NamedKey<R>) -> String {
    String::from_utf8_lossy(&found.key).into_owned()
}

/// Returns the size of `NAME=VALUE` with its final NUL byte.
fn variable_size(name: &OsStr, value: &OsStr) -> usize {
    name.len() + value.len() + 2
}

/// Returns the bytes of arguments and variables that execve(2) accepts from this process.
pub(super) fn exec_limit() -> usize {
    let stack = getrlimit(Resource::Stack).current.and_then(|bytes| usize::try_from(bytes).ok());
    (stack.unwrap_or(usize::MAX) / 4).clamp(MAX_VARIABLE, MAX_EXEC_SIZE)
}

/// Waits until this agent holds the keys below the prefixes. An agent with policies receives the
/// keys once `keys` subscribes to them. Returns an error if the agent may not hold the keys.
pub(super) async fn wait_until_held(
    cluster: &Cluster,
    keys: &mut Watch,
    prefixes: &[String],
) -> Result<(), NotHeld> {
    loop {
        match holds(&cluster.snapshot(), prefixes) {
            Err(NotHeld::Pending(_)) => keys.changed().await,
            held => return held,
        }
    }
}

/// Checks that the agent holds the keys below the prefixes.
pub(super) fn holds(state: &State, prefixes: &[String]) -> Result<(), NotHeld> {
    prefixes.iter().try_for_each(|prefix| readable_folder(state, prefix).map(drop))
}

fn readable_folder(state: &State, prefix: &str) -> Result<KeyPath, NotHeld> {
    KeyPath::folder(prefix, PathDialect::Native).readable(
        |source| state.holds_range(&source.range),
        |why| matches!(why, NotHeld::Denied(_)),
    )
}

/// Returns the topics of the keys below the prefixes.
pub(super) fn topics(prefixes: &[String]) -> impl Iterator<Item = Topic> + '_ {
    let folders = prefixes.iter().map(|prefix| KeyPath::folder(prefix, PathDialect::Native));
    folders.flat_map(|folder| folder.watched()).map(Topic::from)
}
