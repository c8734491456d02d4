//! A compiled template.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, UndefinedBehavior};

use remora_model::limits;
use remora_state::{SnapshotScope, State};

use super::dependencies::{Dependency, Session};
use super::go::GoTemplate;
use super::host::Host;
use super::syntax::{Engine, Syntax};
use super::{
    Error, Place, collections, filters, formats, functions, host_functions, include, names,
    namespaces, output, whitespace,
};

/// A compiled template. It is rendered again whenever something that it reads changes.
///
/// Text isn't escaped, and the last newline is kept. Only a line that has nothing but tags is left
/// out. Undefined values may be tested (`if`, `or`, `default`), but not written.
#[derive(Clone)]
pub struct Template {
    name: String,
    source: String,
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
}

/// The text of a rendering, or the reason why there is none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Text(String),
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
    pub fn compile_as(name: &str, source: &str, syntax: &Syntax) -> Result<Template, Error> {
        if syntax.engine == Engine::Jinja {
            return Template::compile(name, source);
        }
        let go = GoTemplate::parse(name, source, syntax);
        if syntax.engine == Engine::ConsulTemplateOrJinja
            // To Go, Jinja's blocks are plain text.
            && (go.is_err() || source.contains("{%"))
            && let Ok(jinja) = Template::compile(name, source)
        {
            return Ok(jinja);
        }
        Ok(Template {
            name: name.to_owned(),
            source: source.to_owned(),
            syntax: syntax.clone(),
            engine: Environment::empty(),
            go: Some(Arc::new(go?)),
        })
    }

    /// Compiles a Jinja template. `name` is its file, as in errors.
    pub fn compile(name: &str, source: &str) -> Result<Template, Error> {
        let fail = |error| Error::from_engine(name, source, &error);
        let mut engine = Environment::new();
        let syntax = SyntaxConfig::builder()
            .trim_blocks(true)
            .keep_trailing_newline(true)
            .build()
            .map_err(fail)?;
        engine.set_syntax(syntax);
        engine.set_auto_escape_callback(|_| AutoEscape::None);
        engine.set_undefined_behavior(UndefinedBehavior::SemiStrict);
        engine.set_fuel(Some(limits::TEMPLATE_FUEL));
        engine.set_recursion_limit(limits::TEMPLATE_DEPTH);
        filters::install(&mut engine);
        formats::install(&mut engine);
        collections::install(&mut engine);
        namespaces::install(&mut engine);
        output::install(&mut engine);
        include::install(&mut engine);
        let prepared = namespaces::guard(&whitespace::prepare(source));
        engine.add_template_owned(name.to_owned(), prepared).map_err(fail)?;
        let (name, source) = (name.to_owned(), source.to_owned());
        Ok(Template { name, source, syntax: Syntax::default(), engine, go: None })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns an error if a function, filter or test doesn't exist, here or in a file that the
    /// template includes. A rendering finds only those in the branches that it takes.
    pub fn check(&self, host: &Arc<dyn Host>) -> Result<(), Error> {
        if self.go.is_some() {
            // Its parser knows all functions.
            return Ok(());
        }
        let state = Arc::new(State::new(SnapshotScope::Shared));
        let engine = self.engine_for(&Session::new(&state, &Arc::default(), host));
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
                return Err(Error::Syntax { place, what });
            }
            unchecked.extend(include::names(&template));
        }
        Ok(())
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
        let session = Session::new(state, environment, host);
        if let Some(template) = &self.go {
            let result = template.render(&self.name, &self.source, &session);
            let recorded = session.take();
            let outcome = match result {
                _ if !recorded.missing.is_empty() => Outcome::Waiting(recorded.missing),
                Ok(text) => Outcome::Text(text),
                Err(error) => Outcome::Failed(error),
            };
            return Rendering { outcome, reads: recorded.reads };
        }
        let engine = self.engine_for(&session);
        let mut text = BoundedBuffer::default();
        let result = engine
            .get_template(&self.name)
            .and_then(|template| template.render_captured_to((), &mut text).map(|_| ()));
        let recorded = session.take();
        let outcome = match (result, String::from_utf8(text.bytes)) {
            // A missing key reads as empty, so that one rendering finds all of them. Its text or
            // error is meaningless then.
            _ if !recorded.missing.is_empty() => Outcome::Waiting(recorded.missing),
            (Ok(()), Ok(text)) => Outcome::Text(text),
            (Err(error), _) => {
                Outcome::Failed(Error::from_engine(&self.name, &self.source, &error))
            }
            (Ok(()), Err(_)) => Outcome::Failed(Error::TooLarge {
                template: self.name.clone(),
                max: limits::RENDERED_FILE,
            }),
        };
        Rendering { outcome, reads: recorded.reads }
    }
}

/// A buffer of at most `limits::RENDERED_FILE` bytes.
#[derive(Default)]
struct BoundedBuffer {
    bytes: Vec<u8>,
}

impl io::Write for BoundedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + bytes.len() > limits::RENDERED_FILE {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
