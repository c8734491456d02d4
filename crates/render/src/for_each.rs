//! The entries for which a template is rendered, and the names of their files.

use std::collections::BTreeMap;
use std::sync::Arc;

use minijinja::{Value, context};
use parking_lot::Mutex;

use remora_model::limits;
use remora_state::State;

use super::dependencies::Session;
use super::error::fail;
use super::{Error, Host, Rendering, Template};

/// The settings `for_each` and `file_name`, compiled. Both are Jinja, whatever the template's engine.
#[derive(Clone, PartialEq)]
pub struct ForEach {
    /// A loop instead of an expression, so that it has a template's limits and can end with an `if`.
    pub list: Template,
    pub file_name: Template,
}

/// One entry.
pub struct Item(pub(super) Value);

impl Item {
    /// Returns the name of a service or a node, the path of a key, or the entry itself as a text.
    pub fn label(&self) -> String {
        let mut fields = ["name", "path"].into_iter().flat_map(|name| self.0.get_attr(name));
        fields.find(|field| !field.is_undefined()).as_ref().unwrap_or(&self.0).to_string()
    }

    /// Returns what tells the entry from others, and outlasts its edits. An arbitrary map has nothing
    /// of the kind.
    pub fn identity(&self) -> Option<String> {
        if self.0.as_object().is_none() {
            return Some(self.0.to_string());
        }
        let fields =
            ["path", "name", "node", "id"].into_iter().flat_map(|name| self.0.get_attr(name));
        let fields: Vec<_> = fields.filter(|field| !field.is_undefined()).collect();
        (!fields.is_empty()).then(|| format!("{fields:?}"))
    }
}

impl ForEach {
    /// `owner` is what errors call the template's entry in the config.
    pub fn compile(owner: &str, list: &str, file_name: &str) -> Result<ForEach, Error> {
        let source = format!("{{% for item in {list} %}}{{{{ files.add(item) }}}}{{% endfor %}}");
        let list_label = format!("for_each of {owner}");
        let name_label = format!("file_name of {owner}");
        Ok(ForEach {
            list: Template::compile_jinja(&list_label, source.as_bytes(), false)?,
            file_name: Template::compile_jinja(&name_label, file_name.as_bytes(), false)?,
        })
    }

    /// See [`Template::check`].
    pub fn check(&self, host: &Arc<dyn Host>) -> Result<(), Error> {
        self.list.check(host)?;
        self.file_name.check(host)
    }

    /// Returns the entries. They are complete only if the outcome is a text.
    pub fn list(
        &self,
        state: &Arc<State>,
        environment: &Arc<BTreeMap<String, String>>,
        host: &Arc<dyn Host>,
    ) -> (Vec<Item>, Rendering) {
        let items = Arc::<Mutex<Vec<Item>>>::default();
        let added = items.clone();
        let add = Value::from_function(move |item: Value| {
            let mut added = added.lock();
            if added.len() >= limits::PREFIX_FILES {
                return Err(fail(format!("it has more than {} entries", limits::PREFIX_FILES)));
            }
            added.push(Item(item));
            Ok("")
        });
        let session = Session::new(state, environment, host);
        let rendering =
            self.list.render_with(&session, context! { files => context! { add } }, None);
        (std::mem::take(&mut *items.lock()), rendering)
    }
}
