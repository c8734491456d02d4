//! The syntax tree of a Go template.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::functions::{Dialect, Function};

/// A parsed file: its own text, and the templates that it defines.
pub(super) struct Tree {
    pub(super) main: Block,
    pub(super) defined: BTreeMap<Arc<str>, Block>,
    pub(super) dialect: Dialect,
}

/// A sequence of nodes.
pub(super) type Block = Vec<Node>;

/// An action or a piece of text, with its line.
pub(super) struct Node {
    /// From 1.
    pub(super) line: usize,
    pub(super) action: Action,
}

/// The content of a node.
pub(super) enum Action {
    Text(Box<[u8]>),
    /// `{{ pipeline }}`
    Print(Pipeline),
    If(Branch),
    With(Branch),
    Range(Branch),
    /// `{{ template "name" pipeline }}`
    Template(Arc<str>, Option<Pipeline>),
    Break,
    Continue,
}

/// The pipeline and the two blocks of an `if`, `with` or `range`.
pub(super) struct Branch {
    pub(super) pipeline: Pipeline,
    pub(super) then: Block,
    pub(super) otherwise: Block,
}

/// Commands, each of which gets the result of the one before as its last argument.
pub(super) struct Pipeline {
    pub(super) line: usize,
    /// The variables that get the result.
    pub(super) variables: Vec<Arc<str>>,
    /// True for an assignment to existing variables (`=`), false for a declaration (`:=`).
    pub(super) assigns: bool,
    pub(super) commands: Vec<Command>,
}

/// One stage of a pipeline: a value, or a call with its arguments.
pub(super) struct Command {
    pub(super) first: Operand,
    pub(super) arguments: Vec<Operand>,
}

/// A value or function within a command.
pub(super) enum Operand {
    Dot,
    Nil,
    Bool(bool),
    Number(Number),
    Text(Arc<str>),
    /// A string that is not UTF-8.
    Binary(Bytes),
    /// `$x`
    Variable(Arc<str>),
    /// `.A.B`, `$x.A.B`, `(pipeline).A.B` or `function.A.B`
    Chain(Box<Operand>, Vec<Arc<str>>),
    Function(Box<Function>),
    Pipeline(Box<Pipeline>),
}

/// A number literal. Like an untyped constant in Go, it takes its type from the context.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Number {
    pub(super) text: Box<str>,
    pub(super) int: Option<i64>,
    pub(super) float: Option<f64>,
    /// True if the literal is a float where any type is allowed.
    pub(super) is_float: bool,
}
