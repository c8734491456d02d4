//! The types of fields, and their operators.

use super::ast::Operator;

/// The type of a field.
#[derive(Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Number,
    Bool,
    /// A list of texts.
    Texts,
    /// Fields of one kind, with arbitrary names.
    Map(&'static Kind),
    Part(Fields),
    /// A list of nested rows. A test is true if it is true for any of them.
    Parts(Fields),
}

/// The schema of a row: the names and types of its fields.
pub type Fields = &'static [(&'static str, Kind)];

use Kind::{Bool, Map, Number, Part, Parts, Text, Texts};

impl Kind {
    /// Returns whether the operator is valid for a field of this type.
    pub fn takes(&self, operator: Operator) -> bool {
        use Operator as O;
        match self {
            Text => !matches!(operator, O::IsEmpty | O::IsNotEmpty),
            Number | Bool => matches!(operator, O::Equal | O::NotEqual),
            Texts | Map(_) => {
                matches!(operator, O::In | O::NotIn | O::IsEmpty | O::IsNotEmpty)
            }
            Parts(_) => matches!(operator, O::IsEmpty | O::IsNotEmpty),
            Part(_) => false,
        }
    }
}
