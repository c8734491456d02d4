//! Loads the files that templates include, import and extend.

use std::borrow::Cow;
use std::sync::Arc;

use minijinja::machinery::{Instruction, get_compiled_template};
use minijinja::{Environment, Template, Value};

use remora_model::limits;

use super::binary::source::to_utf8;
use super::dependencies::Session;
use super::error::fail;
use super::{namespaces, nesting, whitespace};

/// The name prefix of an inline template, which has no file.
pub const INLINE: &str = "contents for ";

pub(super) fn install(engine: &mut Environment<'static>) {
    engine.set_path_join_callback(path);
}

/// Returns the path of a file that `parent` includes, relative to the directory of `parent`. For an
/// inline template, that is the working directory.
fn path<'a>(name: &'a str, parent: &str) -> Cow<'a, str> {
    match parent.rsplit_once('/') {
        Some((directory, _)) if !name.starts_with('/') && !parent.starts_with(INLINE) => {
            format!("{directory}/{name}").into()
        }
        _ => name.into(),
    }
}

/// Returns the files that a template needs, as far as their names are constants.
pub(super) fn names(template: &Template<'_, '_>) -> Vec<String> {
    let compiled = get_compiled_template(template);
    let all = std::iter::once(&compiled.instructions).chain(compiled.blocks.values());
    let mut names = Vec::new();
    for instructions in all {
        let mut constant = None;
        for instruction in (0..).map_while(|at| instructions.get(at)) {
            if let Instruction::Include(false) | Instruction::LoadBlocks = instruction
                && let Some(name) = constant.and_then(Value::as_str)
            {
                names.push(path(name, template.name()).into_owned());
            }
            constant = match instruction {
                Instruction::LoadConst(value) => Some(value),
                _ => None,
            };
        }
    }
    names
}

/// Lets the engine read files. They are dependencies of the template.
pub(super) fn load_from_host(engine: &mut Environment<'static>, session: &Arc<Session>) {
    let session = session.clone();
    engine.set_loader(move |path| {
        if !session.host.exists(path) {
            return Ok(None);
        }
        let source = session.host.read_file(path).map_err(fail)?;
        prepare(&source)
            .map(Some)
            .map_err(|error| fail(format!("{path}:{}: {error}", error.line())))
    });
}

/// Why the engine must not get a template's file.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("a tag or an expression is not UTF-8")]
    BinaryTag { line: usize },
    #[error(
        "more than {max} levels of operators, filters, brackets, blocks and `elif` branches",
        max = limits::TEMPLATE_SYNTAX_DEPTH
    )]
    TooDeep { line: usize },
}

impl SourceError {
    pub(super) fn line(&self) -> usize {
        match self {
            SourceError::BinaryTag { line } | SourceError::TooDeep { line } => *line,
        }
    }
}

/// Returns the text that the engine gets for a template's file.
pub(super) fn prepare(source: &[u8]) -> Result<String, SourceError> {
    let prepared = namespaces::guard(&whitespace::prepare(&to_utf8(source)?));
    match nesting::find_too_deep(&prepared) {
        Some(line) => Err(SourceError::TooDeep { line }),
        None => Ok(prepared),
    }
}
