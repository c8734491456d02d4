//! The entries of `templates:` and `files:`, valid and ready to run.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use remora_render::{ForEach, Host, INLINE, Template};

use super::config::{Config, PrefixSpec, TemplateSource, TemplateSpec};
use super::error::Error;
use super::host::LocalHost;

/// A template or prefix. Equal definitions do the same: editing a template's source makes it
/// differ.
#[derive(Clone, PartialEq)]
pub(super) enum Definition {
    Template(TemplateSpec, Arc<Template>),
    ForEach(TemplateSpec, Arc<ForEach>, Arc<Template>),
    Prefix(PrefixSpec),
}

/// Returns the error with which `start` would fail, without starting anything. Also finds errors
/// that would only prevent a later rendering.
pub fn check(config: &Config) -> Result<(), Error> {
    let host: Arc<dyn Host> = Arc::new(LocalHost::default());
    for definition in definitions(config)?.values() {
        match definition {
            Definition::Template(_, template) => template.check(&host)?,
            Definition::ForEach(_, each, template) => {
                each.check(&host).and(template.check(&host))?
            }
            Definition::Prefix(_) => {}
        }
    }
    Ok(())
}

/// Returns all entries by the file or directory that they write. Reads and compiles the templates.
pub(super) fn definitions(config: &Config) -> Result<BTreeMap<PathBuf, Definition>, Error> {
    let mut definitions = BTreeMap::new();
    let mut add = |key: &'static str, path: &PathBuf, definition: Definition| {
        if path.file_name().is_none() {
            return Err(Error::NoFile { key, path: path.clone() });
        }
        // Two writers of the same file would overwrite each other forever.
        match definitions.insert(path.components().collect(), definition) {
            None => Ok(()),
            Some(_) => Err(Error::SharedDestination { path: path.clone() }),
        }
    };
    for spec in &config.templates {
        let template = Arc::new(compile(spec)?);
        let definition = match &spec.for_each {
            Some(each) => {
                let owner = spec.destination.to_string_lossy();
                let each = ForEach::compile(&owner, &each.list, &each.file_name)?;
                Definition::ForEach(spec.clone(), Arc::new(each), template)
            }
            None => Definition::Template(spec.clone(), template),
        };
        add("destination", &spec.destination, definition)?;
    }
    for spec in &config.files {
        add("directory", &spec.directory, Definition::Prefix(spec.clone()))?;
    }
    Ok(definitions)
}

/// Reads and compiles a template.
fn compile(spec: &TemplateSpec) -> Result<Template, Error> {
    let (name, source) = match &spec.source {
        TemplateSource::Contents(text) => {
            (format!("{INLINE}{}", spec.destination.display()), text.clone().into_bytes())
        }
        TemplateSource::Path(path) => {
            let text =
                std::fs::read(path).map_err(|error| Error::Source { path: path.clone(), error })?;
            (path.display().to_string(), text)
        }
    };
    Ok(Template::compile_as(&name, &source, &spec.syntax)?)
}
