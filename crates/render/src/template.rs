//! A compiled template.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, ErrorKind, UndefinedBehavior, Value, context};

use remora_model::limits;
use remora_state::{SnapshotScope, State};

use super::binary::tracker::{self, Record};
use super::dependencies::{DeniedKeys, Dependency, Session};
use super::go::GoTemplate;
use super::host::Host;
use super::syntax::{Engine, Syntax};
use super::{
    Error, Item, Place, binary, collections, filters, formats, functions, host_functions, include,
    names, namespaces, output, wrong_engine,
};

/// A compiled template. It is rendered again whenever something that it reads changes.
///
/// Text isn't escaped, and the last newline is kept. Only a line that has nothing but tags is left
/// out. Undefined values may be tested (`if`, `or`, `default`), but not written.
#[derive(Clone)]
pub struct Template {
    name: String,
    source: Vec<u8>,
    syntax: Syntax,
    engine: Environment<'static>,
    /// The parsed template if it is a Go template. `engine` then has no template.
    go: Option<Arc<GoTemplate>>,
}

/// The result of a rendering, and what it has read. The reads are complete in every outcome: while
/// none of them changes, rendering again gives the same result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rendering {
    pub outcome: Outcome,
    pub reads: BTreeSet<Dependency>,
    /// The keys whose denial has ended the rendering.
    pub denied: Option<DeniedKeys>,
}

/// The text of a rendering, or the reason why there is none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Any bytes, not only UTF-8.
    Text(Vec<u8>),
    /// These keys are missing and must be written first.
    Waiting(BTreeSet<String>),
    Failed(Error),
}

/// Templates with the same name, source and syntax give the same text, and the same errors.
impl PartialEq for Template {
    fn eq(&self, other: &Template) -> bool {
        (&self.name, &self.source, &self.syntax) == (&other.name, &other.source, &other.syntax)
    }
}

impl Template {
    /// Compiles a template of any language. `name` is its file, as in errors.
    pub fn compile_as(name: &str, source: &[u8], syntax: &Syntax) -> Result<Template, Error> {
        let compiled = match syntax.engine {
            Engine::Jinja => Template::compile_jinja(name, source, syntax.strict),
            Engine::ConsulTemplate | Engine::Confd { .. } => {
                Template::compile_go(name, source, syntax)
            }
            Engine::ConsulTemplateOrJinja => match Template::compile_go(name, source, syntax) {
                // To Go, Jinja's blocks are plain text.
                Ok(go) if !source.windows(2).any(|pair| pair == b"{%") => Ok(go),
                go => Template::compile_jinja(name, source, syntax.strict).or(go),
            },
        };
        compiled.map_err(|error| wrong_engine::explain(error, source, syntax))
    }

    /// Compiles a Jinja template. `name` is its file, as in errors.
    #[cfg(test)]
    pub(crate) fn compile(name: &str, source: &str) -> Result<Template, Error> {
        Template::compile_as(name, source.as_bytes(), &Syntax::default())
    }

    fn compile_go(name: &str, source: &[u8], syntax: &Syntax) -> Result<Template, Error> {
        Ok(Template {
            name: name.to_owned(),
            source: source.to_owned(),
            syntax: syntax.clone(),
            engine: Environment::empty(),
            go: Some(Arc::new(GoTemplate::parse(name, source, syntax)?)),
        })
    }

    pub(super) fn compile_jinja(
        name: &str,
        source: &[u8],
        strict: bool,
    ) -> Result<Template, Error> {
        let fail = |error| Error::from_engine(name, source, &error);
        let mut engine = Environment::new();
        let syntax = SyntaxConfig::builder()
            .trim_blocks(true)
            .keep_trailing_newline(true)
            .build()
            .map_err(fail)?;
        engine.set_syntax(syntax);
        engine.set_auto_escape_callback(|_| AutoEscape::None);
        let undefined =
            if strict { UndefinedBehavior::Strict } else { UndefinedBehavior::SemiStrict };
        engine.set_undefined_behavior(undefined);
        engine.set_fuel(Some(limits::TEMPLATE_FUEL));
        engine.set_recursion_limit(limits::TEMPLATE_DEPTH);
        binary::install(&mut engine);
        filters::install(&mut engine);
        formats::install(&mut engine);
        collections::install(&mut engine);
        namespaces::install(&mut engine);
        output::install(&mut engine);
        include::install(&mut engine);
        let prepared = include::prepare(source).map_err(|error| Error::Syntax {
            place: Place::of(name, source, Some(error.line())),
            what: error.to_string(),
        })?;
        engine.add_template_owned(name.to_owned(), prepared).map_err(fail)?;
        let syntax = Syntax { strict, ..Syntax::default() };
        Ok(Template { name: name.to_owned(), source: source.to_owned(), syntax, engine, go: None })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Describes an error of a rendering without anything that the template has read or computed.
    pub fn summarize(&self, error: &Error) -> String {
        error.summarize(&self.name)
    }

    /// Returns whether the template has the name of a key or a service in quotes. Any other name
    /// that it reads may be made of values.
    pub fn has_literal(&self, name: &str) -> bool {
        let source = String::from_utf8_lossy(&self.source);
        let name = name.trim_matches('/');
        source.split(['"', '\'', '`']).any(|literal| literal.trim_matches('/') == name)
    }

    /// Returns an error if a function, filter or test doesn't exist, here or in a file that the
    /// template includes. A rendering finds only those in the branches that it takes.
    pub fn check(&self, host: &Arc<dyn Host>) -> Result<(), Error> {
        if self.go.is_some() {
            // Its parser knows all functions.
            return Ok(());
        }
        let engine = self.engine_without_state(host);
        let mut checked = BTreeSet::new();
        let mut unchecked = vec![self.name.clone()];
        while let Some(name) = unchecked.pop() {
            if !checked.insert(name.clone()) {
                continue;
            }
            let source = || match name == self.name {
                true => self.source.clone(),
                false => host.read_file(&name).unwrap_or_default(),
            };
            let template = engine.get_template(&name);
            let template = template.map_err(|e| Error::from_engine(&name, &source(), &e))?;
            if let Some(names::UnknownName { line, what }) = names::unknown(&engine, &template) {
                let place = Place::of(&name, &source(), line);
                return Err(self.suggest_engine(Error::Syntax { place, what }));
            }
            unchecked.extend(include::names(&template));
        }
        Ok(())
    }

    /// Returns whether each name in a Jinja template is defined, variables included.
    pub(super) fn defines_all_names(&self, host: &Arc<dyn Host>) -> bool {
        let engine = self.engine_without_state(host);
        let is_global = |name: &String| engine.globals().any(|(global, _)| global == name);
        engine.get_template(&self.name).is_ok_and(|template| {
            names::unknown(&engine, &template).is_none()
                && template.undeclared_variables(false).iter().all(is_global)
        })
    }

    fn suggest_engine(&self, error: Error) -> Error {
        wrong_engine::explain(error, &self.source, &self.syntax)
    }

    fn engine_without_state(&self, host: &Arc<dyn Host>) -> Environment<'static> {
        let state = Arc::new(State::new(SnapshotScope::Shared));
        self.engine_for(&Session::new(&state, &Arc::default(), host))
    }

    /// Returns an engine whose functions read from the session. It shares the compiled template;
    /// only the table of globals is copied.
    fn engine_for(&self, session: &Arc<Session>) -> Environment<'static> {
        let mut engine = self.engine.clone();
        functions::install(&mut engine, session);
        host_functions::install(&mut engine, session);
        include::load_from_host(&mut engine, session);
        engine
    }

    /// Renders the template. `env` reads from `environment`. Reads from `host` aren't among the
    /// reads of the result, because the host records them itself.
    pub fn render(
        &self,
        state: &Arc<State>,
        environment: &Arc<BTreeMap<String, String>>,
        host: &Arc<dyn Host>,
    ) -> Rendering {
        self.render_with(&Session::new(state, environment, host), Value::from(()), None)
    }

    /// Renders the template for one entry, which is `item` in Jinja. In Go, the dot is its label.
    pub fn render_item(
        &self,
        item: &Item,
        state: &Arc<State>,
        environment: &Arc<BTreeMap<String, String>>,
        host: &Arc<dyn Host>,
    ) -> Rendering {
        let session = Session::new(state, environment, host);
        self.render_with(&session, context! { item => item.0.clone() }, Some(item.label()))
    }

    pub(super) fn render_with(
        &self,
        session: &Arc<Session>,
        variables: Value,
        dot: Option<String>,
    ) -> Rendering {
        let result = match &self.go {
            Some(template) => template.render(&self.name, &self.source, session, dot),
            None => self.render_jinja(session, variables),
        };
        let recorded = session.take();
        let outcome = match result {
            // A missing key reads as empty, so that one rendering finds all of them. Its text or
            // error is meaningless then.
            _ if !recorded.missing.is_empty() => Outcome::Waiting(recorded.missing),
            Ok(text) => Outcome::Text(text),
            Err(error) => Outcome::Failed(error),
        };
        Rendering { outcome, reads: recorded.reads, denied: recorded.denied }
    }

    fn render_jinja(&self, session: &Arc<Session>, variables: Value) -> Result<Vec<u8>, Error> {
        let engine = self.engine_for(session);
        let mut text = BoundedBuffer::default();
        let (result, record) = tracker::track(|| {
            engine.get_template(&self.name)?.render_captured_to(variables, &mut text).map(|_| ())
        });
        result.map_err(|error| self.explain(&error, &record))?;
        match record.refusal() {
            Some(what) => {
                let place = Place::of(&self.name, b"", None);
                Err(Error::Evaluation { place, kind: "a value is not UTF-8".to_owned(), what })
            }
            None => Ok(text.bytes),
        }
    }

    /// Converts an error of the Jinja engine, and adds its likely cause.
    fn explain(&self, error: &minijinja::Error, record: &Record) -> Error {
        let converted = match Error::from_engine(&self.name, &self.source, error) {
            Error::Evaluation { place, kind, what } => {
                let what = record.refusal().unwrap_or_else(|| record.explain(what));
                Error::Evaluation { place, kind, what }
            }
            other => other,
        };
        // Some Go templates are valid Jinja, but for their names: `{{ "a" | toUpper }}`.
        match error.kind() {
            ErrorKind::UndefinedError | ErrorKind::UnknownFilter | ErrorKind::UnknownFunction => {
                self.suggest_engine(converted)
            }
            _ => converted,
        }
    }
}

/// A buffer of at most `limits::RENDERED_FILE` bytes.
#[derive(Default)]
struct BoundedBuffer {
    bytes: Vec<u8>,
}

impl io::Write for BoundedBuffer {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let pending = tracker::take_pending();
        let bytes = pending.as_deref().unwrap_or(text);
        if self.bytes.len() + bytes.len() > limits::RENDERED_FILE {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
