//! Go's types, as far as templates can tell them apart.

use std::fmt;

/// The type of a value. Functions accept only arguments of their parameters' types, and `%T` and
/// errors name them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    /// `interface {}`: any value.
    Any,
    Bool,
    Int,
    Int64,
    Uint64,
    Byte,
    Float,
    /// A string. As a parameter, one that is UTF-8.
    Text,
    /// Only for parameters: a string with any bytes.
    Bytes,
    Time,
    Duration,
    /// A pointer to a struct.
    Pointer(&'static str),
    /// A struct within another one.
    Struct(&'static str),
    List(&'static Type),
    /// A list type with a name of its own.
    Named(&'static str, &'static Type),
    Map(&'static Type, &'static Type),
}

pub(super) const ANY: Type = Type::Any;
pub(super) const INT: Type = Type::Int;
pub(super) const TEXT: Type = Type::Text;
pub(super) const TEXTS: Type = Type::List(&Type::Text);
/// Tags of a service, which have the method `Contains`.
pub(super) const TAGS: Type = Type::Named("dependency.ServiceTags", &TEXTS);
/// The result type of `loop`. Go can iterate over it, but not print it.
pub(super) const CHANNEL: Type = Type::Named("<-chan int64", &Type::List(&Type::Int64));
pub(super) const LIST: Type = Type::List(&Type::Any);
pub(super) const DICT: Type = Type::Map(&Type::Text, &Type::Any);
pub(super) const TEXT_MAP: Type = Type::Map(&Type::Text, &Type::Text);
/// The type of maps in a YAML document.
pub(super) const ANY_MAP: Type = Type::Map(&Type::Any, &Type::Any);

impl Type {
    /// Returns whether a parameter of type `self` accepts a value of type `given`.
    pub(super) fn accepts(self, given: Type) -> bool {
        self == Type::Any
            || self == given
            || (self == Type::Bytes && given == Type::Text)
            || matches!(given, Type::Named(_, plain) if *plain == self)
            || matches!(self, Type::Named(_, plain) if *plain == given)
    }

    /// Returns whether `nil` is a value of this type.
    pub(super) fn has_nil(self) -> bool {
        use Type::{Any, List, Map, Named, Pointer};
        matches!(self, Any | Pointer(_) | List(_) | Named(..) | Map(..))
    }

    /// The word for the type's kind, as `reflect` has it.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Type::Any => "interface",
            Type::Bool => "bool",
            Type::Int => "int",
            Type::Int64 | Type::Duration => "int64",
            Type::Uint64 => "uint64",
            Type::Byte => "uint8",
            Type::Float => "float64",
            Type::Text | Type::Bytes => "string",
            Type::Time | Type::Struct(_) => "struct",
            Type::Pointer(_) => "ptr",
            Type::List(_) | Type::Named(..) => "slice",
            Type::Map(..) => "map",
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Any => f.write_str("interface {}"),
            Type::Time => f.write_str("time.Time"),
            Type::Duration => f.write_str("time.Duration"),
            Type::Pointer(name) => write!(f, "*{name}"),
            Type::Struct(name) | Type::Named(name, _) => f.write_str(name),
            Type::List(item) => write!(f, "[]{item}"),
            Type::Map(key, value) => write!(f, "map[{key}]{value}"),
            plain => f.write_str(plain.kind()),
        }
    }
}
