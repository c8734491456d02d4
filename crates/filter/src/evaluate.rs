//! Evaluates a filter for a row.

use std::collections::BTreeMap;
use std::sync::Arc;

use remora_model::{SortedMap, TaggedAddress, given_meta};

use super::typecheck::{CheckedFilter, FieldTest, Test};

/// The value of a field.
pub enum Datum<'a> {
    Text(&'a str),
    Number(i64),
    Bool(bool),
    Texts(&'a [Arc<str>]),
    TextMap(&'a SortedMap<String>),
    NodeAddresses(&'a SortedMap<Arc<str>>),
    Addresses(&'a SortedMap<TaggedAddress>),
    Lists(&'a BTreeMap<String, Vec<Arc<str>>>),
    Part(Box<dyn Row + 'a>),
    Parts(Vec<Box<dyn Row + 'a>>),
    /// The value of a field that is never set, or of a key that a map does not have.
    Nothing,
}

/// A row, or a part of one, whose fields have names.
pub trait Row {
    fn field(&self, name: &str) -> Datum<'_>;
}

impl CheckedFilter {
    /// Returns whether the row matches the filter.
    pub fn holds(&self, row: &dyn Row) -> bool {
        match self {
            CheckedFilter::Any(parts) => parts.iter().any(|part| part.holds(row)),
            CheckedFilter::All(parts) => parts.iter().all(|part| part.holds(row)),
            CheckedFilter::Not(of) => !of.holds(row),
            CheckedFilter::FieldTest(field_test) => match field_test.path.split_first() {
                Some((first, rest)) => field_test.of(row.field(first), rest),
                None => false,
            },
        }
    }
}

impl FieldTest {
    /// Evaluates the test for the value at `path` in the datum.
    fn of(&self, datum: Datum<'_>, path: &[String]) -> bool {
        let Some((name, rest)) = path.split_first() else { return self.of_value(&datum) };
        let entry = match datum {
            Datum::Part(part) => return self.of(part.field(name), rest),
            // One matching part is sufficient, even for a negated test. Without parts, the result
            // is false.
            Datum::Parts(parts) => return parts.iter().any(|part| self.of(part.field(name), rest)),
            Datum::TextMap(words) => words.get(name).map(|word| Datum::Text(word.as_str())),
            Datum::NodeAddresses(addresses) => addresses.get(name).map(|it| Datum::Text(it)),
            Datum::Lists(lists) => lists.get(name).map(|list| Datum::Texts(list.as_slice())),
            Datum::Addresses(addresses) => addresses.get(name).map(|to| Datum::Part(Box::new(to))),
            // An unset field of the service mesh has the zero value of its type.
            _ => return self.of_value(&Datum::Nothing),
        };
        entry.map_or_else(|| self.of_absent(), |entry| self.of(entry, rest))
    }

    /// Evaluates the test for a key that the map does not have.
    fn of_absent(&self) -> bool {
        match self.test {
            // In Consul, both `matches` and `not matches` are true here.
            Test::Matches(_) => true,
            Test::Empty => !self.negated,
            _ => self.negated,
        }
    }

    fn of_value(&self, datum: &Datum<'_>) -> bool {
        let holds = match (&self.test, datum) {
            (Test::Text(text), Datum::Text(value)) => text == value,
            (Test::Text(text), _) => text.is_empty(),
            (Test::Number(number), Datum::Number(value)) => number == value,
            (Test::Number(number), _) => *number == 0,
            (Test::Bool(expected), Datum::Bool(value)) => expected == value,
            (Test::Bool(expected), _) => !expected,
            (Test::Contains(text), Datum::Text(value)) => value.contains(text),
            (Test::Contains(text), Datum::Texts(texts)) => texts.iter().any(|t| **t == **text),
            (Test::Contains(text), Datum::TextMap(words)) => words.contains_key(text),
            (Test::Contains(text), Datum::NodeAddresses(names)) => names.contains_key(text),
            (Test::Contains(text), Datum::Addresses(names)) => names.contains_key(text),
            (Test::Contains(text), Datum::Lists(lists)) => lists.contains_key(text),
            (Test::Contains(text), _) => text.is_empty(),
            (Test::Empty, Datum::Texts(texts)) => texts.is_empty(),
            (Test::Empty, Datum::TextMap(words)) => given_meta(words).next().is_none(),
            (Test::Empty, Datum::NodeAddresses(addresses)) => addresses.is_empty(),
            (Test::Empty, Datum::Addresses(addresses)) => addresses.is_empty(),
            (Test::Empty, Datum::Parts(parts)) => parts.is_empty(),
            (Test::Empty, Datum::Lists(lists)) => lists.is_empty(),
            (Test::Empty, _) => true,
            (Test::Matches(pattern), Datum::Text(value)) => pattern.matches(value),
            (Test::Matches(pattern), _) => pattern.matches(""),
        };
        holds != self.negated
    }
}

impl Row for &TaggedAddress {
    fn field(&self, name: &str) -> Datum<'_> {
        match name {
            "Address" => Datum::Text(&self.address),
            "Port" => Datum::Number(self.port.into()),
            _ => Datum::Nothing,
        }
    }
}
