//! Puts trait objects between a parser and the types that it fills, so that each is compiled once.
//! Otherwise every field of the config has its own copy of the YAML parser's generic code.
//!
//! erased-serde would turn the parser's errors into text, without their kind and position. Here an
//! error of the parser stays on its side, and one of a type is raised again with the parser's
//! constructor. Strings cannot be borrowed, variants have no data, integers have at most 64 bits, and
//! a derived newtype has to be `transparent`.

use std::fmt::{self, Display};

use serde::de::value::StrDeserializer;
use serde::de::{
    self, DeserializeSeed, Deserializer, Expected, Unexpected, VariantAccess as _, Visitor,
};

type Result<T = (), E = Error> = std::result::Result<T, E>;
type Names = &'static [&'static str];

/// The deserializer that the types see.
pub(super) struct Erased<'a>(&'a mut dyn FnMut(Hint, Visit<'_>) -> Result);
/// A sequence or a map. The flag asks for a key. At the end, the seed is not called.
struct Items<'a>(&'a mut dyn FnMut(bool, Seed<'_>) -> Result);
/// The seed that the parser sees.
pub(super) struct Seed<'a>(pub &'a mut dyn FnMut(Erased<'_>) -> Result);
/// The visitor that the parser sees.
struct Visit<'a>(&'a mut dyn FnMut(Token<'_>) -> Result);

enum Token<'a> {
    Unit,
    None,
    Bool(bool),
    Signed(i64),
    Unsigned(u64),
    WideSigned(i128),
    WideUnsigned(u128),
    Float(f64),
    Str(&'a str),
    Variant(&'a str),
    Some(Erased<'a>),
    Seq(Items<'a>),
    Map(Items<'a>),
}

#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
pub(super) enum Error {
    /// Stands for an error that is kept on the parser's side.
    Parser,
    Custom(String),
    InvalidType(String, String),
    MissingField(&'static str),
    UnknownField(String, Names),
    UnknownVariant(String, Names),
}

impl de::Error for Error {
    fn custom<T: Display>(message: T) -> Error {
        Error::Custom(message.to_string())
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Error {
        Error::InvalidType(found.to_string(), expected.to_string())
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Error {
        Error::invalid_type(found, expected)
    }

    fn missing_field(name: &'static str) -> Error {
        Error::MissingField(name)
    }

    fn unknown_field(name: &str, known: Names) -> Error {
        Error::UnknownField(name.to_owned(), known)
    }

    fn unknown_variant(name: &str, known: Names) -> Error {
        Error::UnknownVariant(name.to_owned(), known)
    }
}

/// Runs the code of a type, and returns its error as the parser's. `run` gets a function that keeps
/// an error of the parser until then.
fn restore<E: de::Error>(run: impl FnOnce(&mut dyn FnMut(E) -> Error) -> Result) -> Result<(), E> {
    let mut kept = None;
    let result = run(&mut |error| {
        kept = Some(error);
        Error::Parser
    });
    result.map_err(|error| match error {
        Error::Parser => kept.unwrap_or_else(|| E::custom("a value was not read exactly once")),
        Error::Custom(message) => E::custom(message),
        Error::InvalidType(found, wanted) => E::invalid_type(Unexpected::Other(&found), &&*wanted),
        Error::MissingField(name) => E::missing_field(name),
        Error::UnknownField(name, known) => E::unknown_field(&name, known),
        Error::UnknownVariant(name, known) => E::unknown_variant(&name, known),
    })
}

/// Passes these methods of `Deserializer` on to the parser.
macro_rules! hints {
    ($($hint:ident $method:ident($($argument:ident: $type:ty),*),)*) => {
        enum Hint { $($hint($($type),*)),* }

        impl<'de> Deserializer<'de> for Erased<'_> {
            type Error = Error;

            $(fn $method<V: Visitor<'de>>(self, $($argument: $type,)* to: V) -> Result<V::Value> {
                self.read(Hint::$hint($($argument),*), to)
            })*

            serde::forward_to_deserialize_any! {
                i8 i16 f32 char bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct ignored_any
            }
        }

        impl<'de> DeserializeSeed<'de> for Seed<'_> {
            type Value = ();

            fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
                let mut parser = Some(parser);
                restore(|keep| self.0(Erased(&mut |hint, visit| {
                    let parser = parser.take().ok_or(Error::Parser)?;
                    let read = match hint { $(Hint::$hint($($argument),*) => parser.$method($($argument,)* visit)),* };
                    read.map_err(&mut *keep)
                })))
            }
        }
    };
}

hints! {
    Any deserialize_any(), Option deserialize_option(), Bool deserialize_bool(),
    U8 deserialize_u8(), U16 deserialize_u16(), U32 deserialize_u32(), U64 deserialize_u64(),
    I32 deserialize_i32(), I64 deserialize_i64(), F64 deserialize_f64(),
    Str deserialize_str(), String deserialize_string(), Identifier deserialize_identifier(),
    Seq deserialize_seq(), Map deserialize_map(),
    Struct deserialize_struct(name: &'static str, fields: Names),
    Enum deserialize_enum(name: &'static str, variants: Names),
}

impl Erased<'_> {
    fn read<'de, V: Visitor<'de>>(self, hint: Hint, visitor: V) -> Result<V::Value> {
        let (mut visitor, mut value) = (Some(visitor), None);
        let mut visit = |token: Token<'_>| {
            let visitor = visitor.take().ok_or(Error::Parser)?;
            value = Some(match token {
                Token::Unit => visitor.visit_unit(),
                Token::None => visitor.visit_none(),
                Token::Bool(value) => visitor.visit_bool(value),
                Token::Signed(value) => visitor.visit_i64(value),
                Token::Unsigned(value) => visitor.visit_u64(value),
                Token::WideSigned(value) => visitor.visit_i128(value),
                Token::WideUnsigned(value) => visitor.visit_u128(value),
                Token::Float(value) => visitor.visit_f64(value),
                Token::Str(text) => visitor.visit_str(text),
                Token::Variant(name) => visitor.visit_enum(StrDeserializer::new(name)),
                Token::Some(inner) => visitor.visit_some(inner),
                Token::Seq(items) => visitor.visit_seq(items),
                Token::Map(items) => visitor.visit_map(items),
            }?);
            Ok(())
        };
        self.0(hint, Visit(&mut visit))?;
        value.ok_or(Error::Parser)
    }
}

impl Items<'_> {
    fn read<'de, S: DeserializeSeed<'de>>(&mut self, key: bool, to: S) -> Result<Option<S::Value>> {
        let (mut seed, mut value) = (Some(to), None);
        let mut read = |from: Erased<'_>| {
            seed.take().ok_or(Error::Parser)?.deserialize(from).map(|read| value = Some(read))
        };
        self.0(key, Seed(&mut read)).map(|()| value)
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.read(false, seed)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.read(true, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        self.read(false, seed)?.ok_or(Error::Parser)
    }
}

macro_rules! scalars {
    ($($token:ident $method:ident($($value:ident: $type:ty)?),)*) => {$(
        fn $method<E: de::Error>(self, $($value: $type)?) -> Result<(), E> {
            restore(|_| self.0(Token::$token$(($value))?))
        }
    )*};
}

impl<'de> Visitor<'de> for Visit<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    scalars! {
        Unit visit_unit(), None visit_none(), Bool visit_bool(value: bool), Str visit_str(text: &str),
        Signed visit_i64(value: i64), Unsigned visit_u64(value: u64), Float visit_f64(value: f64),
        WideSigned visit_i128(value: i128), WideUnsigned visit_u128(value: u128),
    }

    fn visit_some<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        Seed(&mut |inner| self.0(Token::Some(inner))).deserialize(parser)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        let mut next = |seed: Seed<'_>| seq.next_element_seed(seed).map(drop);
        restore(|keep| self.0(Token::Seq(Items(&mut |_, seed| next(seed).map_err(&mut *keep)))))
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut next = |is_key, seed: Seed<'_>| {
            if is_key { map.next_key_seed(seed).map(drop) } else { map.next_value_seed(seed) }
        };
        restore(|keep| self.0(Token::Map(Items(&mut |key, to| next(key, to).map_err(&mut *keep)))))
    }

    fn visit_enum<A: de::EnumAccess<'de>>(self, data: A) -> Result<(), A::Error> {
        // Within the parser's call, which gives an unknown variant its position.
        let mut visit = |token: Token<'_>| match token {
            Token::Str(name) => self.0(Token::Variant(name)),
            other => self.0(other),
        };
        let mut read = |name: Erased<'_>| name.0(Hint::Identifier(), Visit(&mut visit));
        data.variant_seed(Seed(&mut read))?.1.unit_variant()
    }
}
