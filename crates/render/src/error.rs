//! Template errors with their line.

use std::error::Error as _;
use std::fmt;

use minijinja::ErrorKind;

use remora_model::limits;

/// A line of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The template's name, which is its file.
    pub template: String,
    /// From 1; none if the engine doesn't know the line.
    pub line: Option<usize>,
    /// The text of that line.
    pub source: Option<String>,
}

impl Place {
    /// Returns the place of a line. `source` is the template's whole text.
    pub(super) fn of(name: &str, source: &[u8], line: Option<usize>) -> Place {
        let source = String::from_utf8_lossy(source);
        let text = line.and_then(|line| source.lines().nth(line.saturating_sub(1)));
        let source = text.map(|text| text.trim().to_owned());
        Place { template: name.to_owned(), line, source }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.template)?;
        match self.line {
            Some(line) => write!(f, ":{line}"),
            None => Ok(()),
        }
    }
}

/// Why a template cannot be compiled or rendered. Its text may quote values, unlike that of
/// [`crate::Template::summarize`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The template is invalid and can never be rendered.
    #[error("{place}: {what}{}", quoted(.place))]
    Syntax { place: Place, what: String },
    /// The template can't be rendered with this state or environment.
    /// `what` may quote values. `kind` is a constant, or has the name of a function.
    #[error("{place}: {what}{}", quoted(.place))]
    Evaluation { place: Place, kind: String, what: String },
    #[error("{template}: the rendered text exceeds {max} bytes")]
    TooLarge { template: String, max: usize },
    #[error("{place}: stopped after {fuel} steps: is there an endless loop?{}", quoted(.place))]
    Endless { place: Place, fuel: u64 },
    /// The template has an error, but another engine accepts it.
    #[error(
        "{error}: this looks like a template for {engine}: set `engine: {engine}` in the config, \
         or pass `--engine {engine}` to `remora render`"
    )]
    WrongEngine { error: Box<Error>, engine: &'static str },
}

impl Error {
    /// Converts an error of the Jinja engine. `source` is the template's whole text.
    pub(super) fn from_engine(name: &str, source: &[u8], error: &minijinja::Error) -> Error {
        // An error inside a macro or a block is wrapped by one for the caller. The innermost error
        // has the line that needs a fix.
        let mut innermost = error;
        while let Some(inner) = innermost.source().and_then(|e| e.downcast_ref()) {
            innermost = inner;
        }
        // The text of an included file isn't known here.
        let place = match innermost.name() {
            Some(included) if included != name => Place::of(included, b"", innermost.line()),
            _ => Place::of(name, source, innermost.line().or(error.line())),
        };
        match innermost.kind() {
            ErrorKind::OutOfFuel => Error::Endless { place, fuel: limits::TEMPLATE_FUEL },
            ErrorKind::WriteFailure => {
                let max = limits::RENDERED_FILE;
                Error::TooLarge { template: place.template, max }
            }
            ErrorKind::SyntaxError | ErrorKind::BadEscape | ErrorKind::InvalidDelimiter => {
                Error::Syntax { place, what: message(innermost) }
            }
            kind => Error::Evaluation { place, kind: kind.to_string(), what: message(innermost) },
        }
    }

    /// Returns the line and the kind of the error. `name` is the template that was rendered.
    pub(super) fn summarize(&self, name: &str) -> String {
        let (place, kind) = match self {
            Error::Syntax { place, .. } => (place, "syntax error"),
            Error::Evaluation { place, kind, .. } => (place, kind.as_str()),
            Error::Endless { place, .. } => (place, "too many steps: is there an endless loop?"),
            Error::TooLarge { max, .. } => {
                return format!("{name}: the rendered text exceeds {max} bytes");
            }
            Error::WrongEngine { error, engine } => {
                return format!(
                    "{}: this looks like a template for {engine}",
                    error.summarize(name)
                );
            }
        };
        if place.template == name {
            return format!("{place}: {kind}");
        }
        // A template can compute the name of a file that it includes.
        format!("{name}: {kind} in an included file")
    }
}

/// Returns the engine's message with its causes.
fn message(error: &minijinja::Error) -> String {
    let mut message = match (error.kind(), error.detail()) {
        // The detail of our own functions is a whole sentence.
        (ErrorKind::InvalidOperation, Some(detail)) => detail.to_owned(),
        (ErrorKind::TemplateNotFound, Some(detail)) => {
            detail.replace("existing template", "existing file")
        }
        (kind, Some(detail)) => format!("{kind}: {detail}"),
        (kind, None) => kind.to_string(),
    };
    let mut cause = error.source();
    while let Some(inner) = cause {
        message = format!("{message}: {inner}");
        cause = inner.source();
    }
    message
}

fn quoted(place: &Place) -> String {
    place.source.as_ref().map_or_else(String::new, |line| format!(" in `{line}`"))
}

/// Returns the error of one of Remora's own Jinja functions or filters.
pub(super) fn fail(what: impl ToString) -> minijinja::Error {
    minijinja::Error::new(ErrorKind::InvalidOperation, what.to_string())
}
