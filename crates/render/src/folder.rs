//! The keys below a prefix as nested maps.

use std::collections::BTreeMap;
use std::sync::Arc;

use minijinja::Value;
use minijinja::value::{Enumerator, Object};

use remora_model::limits;
use remora_state::KeyRow;

/// The keys of one folder. Texts are created on access: the values are shared with the state, as
/// those below a prefix may not fit into memory twice.
#[derive(Debug, Clone, Default)]
pub(super) struct Folder(BTreeMap<String, Entry>);

#[derive(Debug, Clone)]
enum Entry {
    /// A key whose value is UTF-8.
    Key(Arc<KeyRow>),
    Folder(Arc<Folder>),
}

/// Why keys cannot be represented as nested maps.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NestingError {
    #[error(
        "{0:?} is a key and a folder with more keys, and a nested map has no place for both: \
         delete one of them, or use tree()"
    )]
    KeyAndFolder(String),
    #[error("{0:?} is nested deeper than {max} levels", max = limits::NESTED_KEYS)]
    TooDeep(String),
}

impl Folder {
    /// Adds a key by its name relative to this folder.
    pub(super) fn insert(&mut self, name: &str, row: &Arc<KeyRow>) -> Result<(), NestingError> {
        if name.matches('/').count() > limits::NESTED_KEYS {
            return Err(NestingError::TooDeep(name.to_owned()));
        }
        let mut folder = self;
        let mut rest = name;
        while let Some((first, behind)) = rest.split_once('/') {
            let entry = folder.0.entry(first.to_owned());
            match entry.or_insert_with(|| Entry::Folder(Arc::default())) {
                Entry::Folder(below) => folder = Arc::make_mut(below),
                Entry::Key(_) => {
                    let len = name.len() - behind.len() - 1;
                    let both = name.get(..len).unwrap_or(name);
                    return Err(NestingError::KeyAndFolder(both.to_owned()));
                }
            }
            rest = behind;
        }
        match folder.0.insert(rest.to_owned(), Entry::Key(row.clone())) {
            None => Ok(()),
            Some(_) => Err(NestingError::KeyAndFolder(name.to_owned())),
        }
    }
}

impl Object for Folder {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        match self.0.get(name.as_str()?)? {
            Entry::Key(row) => {
                std::str::from_utf8(&row.value).ok().map(super::functions::key_value)
            }
            Entry::Folder(below) => Some(Value::from_dyn_object(below.clone())),
        }
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.0.keys().map(|name| Value::from(name.as_str())).collect())
    }
}
