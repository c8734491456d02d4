//! The languages of templates.

use std::path::Path;

/// A language with its functions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Engine {
    #[default]
    Jinja,
    /// Go's `text/template` with consul-template's functions.
    ConsulTemplate,
    /// Jinja if the text is valid Jinja, and has `{%` or is no valid Go template. The first release
    /// read every file as Jinja, whatever its name.
    ConsulTemplateOrJinja,
    /// Go's `text/template` with confd's functions. `prefix` is prepended to every key that a
    /// template names.
    Confd { prefix: String },
}

/// The delimiters around an action of Go's `text/template`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delimiters {
    pub left: String,
    pub right: String,
}

/// The language of a template, and its options.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Syntax {
    pub engine: Engine,
    pub delimiters: Delimiters,
    /// True if reading a missing field is an error even in a condition: Go's `missingkey=error`.
    pub strict: bool,
}

impl Engine {
    /// Returns the engine that a file's name implies.
    pub fn of_file(path: &Path) -> Engine {
        let extension = path.extension().map(|extension| extension.to_ascii_lowercase());
        match extension.as_ref().and_then(|extension| extension.to_str()) {
            Some("ctmpl") => Engine::ConsulTemplate,
            Some("tmpl") => Engine::ConsulTemplateOrJinja,
            _ => Engine::Jinja,
        }
    }
}

impl Default for Delimiters {
    fn default() -> Delimiters {
        Delimiters { left: "{{".to_owned(), right: "}}".to_owned() }
    }
}
