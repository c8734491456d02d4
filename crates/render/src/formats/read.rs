//! Reads JSON and YAML without changing a number. The parsers alone turn `0644` and an integer of
//! more than 64 bits into a float with another value.

use std::fmt;

use minijinja::Value;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor,
};
use serde_saphyr::{NonFiniteFloatPolicy, Spanned};

use remora_model::limits;

use crate::yaml_scalars;

/// What the numbers and booleans of a document become.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scalars {
    /// Numbers and booleans, but for the integers that [`is_inexact`] selects, and for
    /// floats that are not finite.
    Typed,
    /// Their text.
    AsWritten,
}

pub(super) fn yaml(text: &str, scalars: Scalars) -> Result<Value, serde_saphyr::Error> {
    let text = &*yaml_scalars::rewrite(text, yaml_scalars::quote_wide_integer);
    let options = serde_saphyr::options! {
        // The second pass restores their text.
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        budget: serde_saphyr::budget! { max_recorded_anchor_events: limits::YAML_ANCHOR_EVENTS },
    };
    crate::yaml_merges::check(text, &options)?;
    let node = match serde_saphyr::from_str_with_options(text, options.clone())? {
        Node::Literal(value) => return Ok(value),
        node => node,
    };
    serde_saphyr::with_deserializer_from_str_with_options(text, options, |deserializer| {
        SecondPass { node: &node, text, scalars }.deserialize(deserializer)
    })
}

pub(super) fn json(text: &str) -> Result<Value, serde_json::Error> {
    // The text as it is comes first, so that errors have the right column.
    let value = serde_json::from_str(text)?;
    let quoted = quote_inexact(text);
    if quoted.len() == text.len() { Ok(value) } else { serde_json::from_str(&quoted) }
}

/// Returns whether a text is a decimal integer with a leading zero, which may be meant as octal or
/// as a code, or with more than 64 bits.
fn is_inexact(text: &str) -> bool {
    let number = text.replace('_', "");
    let digits = number.strip_prefix(['-', '+']).unwrap_or(&number);
    let fits = number.parse::<i64>().is_ok() || number.parse::<u64>().is_ok();
    digits.len() > 1
        && digits.bytes().all(|byte| byte.is_ascii_digit())
        && (digits.starts_with('0') || !fits)
}

/// Puts quotes around the inexact integers of valid JSON.
fn quote_inexact(json: &str) -> String {
    let mut quoted = String::with_capacity(json.len());
    let mut is_in_string = false;
    let mut is_escaped = false;
    let ends_word = |c: char| !(c.is_ascii_alphanumeric() || "+-.".contains(c));
    for piece in json.split_inclusive(ends_word) {
        let word = piece.trim_end_matches(ends_word);
        let end = piece.strip_prefix(word).unwrap_or_default();
        let quote = if !is_in_string && is_inexact(word) { "\"" } else { "" };
        quoted.extend([quote, word, quote, end]);
        let is_end_escaped = is_escaped && word.is_empty();
        is_in_string ^= end == "\"" && !is_end_escaped;
        is_escaped = end == "\\" && !is_end_escaped;
    }
    quoted
}

/// A value of YAML as the parser infers it.
enum Node {
    /// A number or a boolean.
    Inferred(Value),
    /// A float that is not finite. It keeps its text, because JSON would make it null, and a commit
    /// such as `81e4567` only looks like a float.
    NonFinite,
    /// A string or null.
    Literal(Value),
    List(Vec<Node>),
    Map(Vec<(Node, Node)>),
}

/// Reads a node a second time, to find the text of its numbers and booleans. A single pass would
/// need the place of every map and list too, which doubles the stack that a deep document takes.
struct SecondPass<'a> {
    node: &'a Node,
    text: &'a str,
    scalars: Scalars,
}

impl<'de> DeserializeSeed<'de> for SecondPass<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self.node {
            Node::Inferred(value) => {
                let span = Spanned::<Node>::deserialize(deserializer)?.defined.span();
                let is_kept = |text: &&str| self.scalars == Scalars::AsWritten || is_inexact(text);
                let kept = written(span, self.text).filter(is_kept);
                Ok(kept.map_or_else(|| value.clone(), Value::from))
            }
            Node::NonFinite => {
                let span = Spanned::<Node>::deserialize(deserializer)?.defined.span();
                let text = written(span, self.text).map(Value::from);
                text.ok_or_else(|| D::Error::custom("a number is not finite"))
            }
            Node::Literal(value) => Node::deserialize(deserializer).map(|_| value.clone()),
            Node::List(_) | Node::Map(_) => deserializer.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for SecondPass<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the list or map of the first pass")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let Node::List(nodes) = self.node else { return Err(A::Error::custom("not a list")) };
        let mut list = Vec::new();
        for node in nodes {
            list.extend(items.next_element_seed(SecondPass { node, ..self })?);
        }
        // The parser leaves a list or a map only when it is asked for one more item.
        items.next_element::<Node>()?;
        Ok(Value::from(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let Node::Map(nodes) = self.node else { return Err(A::Error::custom("not a map")) };
        let part = |node| SecondPass { node, ..self };
        let mut map = Vec::new();
        for (name, value) in nodes {
            map.extend(entries.next_entry_seed(part(name), part(value))?);
        }
        entries.next_key::<Node>()?;
        Ok(Value::from_pairs(map))
    }
}

/// Returns the text of a scalar. One with a tag, such as `!!int "1"`, may have quotes.
fn written(span: serde_saphyr::Span, text: &str) -> Option<&str> {
    let start = usize::try_from(span.byte_offset()?).ok()?;
    let len = usize::try_from(span.byte_len()?).ok()?;
    Some(text.get(start..start + len)?.trim().trim_matches(['"', '\'']))
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Literal(Value::from(())))
    }

    fn visit_str<E>(self, text: &str) -> Result<Node, E> {
        Ok(Node::Literal(text.into()))
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Node, E> {
        Ok(Node::Inferred(flag.into()))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Node, E> {
        Ok(Node::Inferred(number.into()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Node, E> {
        Ok(Node::Inferred(number.into()))
    }

    fn visit_i128<E>(self, number: i128) -> Result<Node, E> {
        Ok(Node::Inferred(number.into()))
    }

    fn visit_u128<E>(self, number: u128) -> Result<Node, E> {
        Ok(Node::Inferred(number.into()))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Node, E> {
        Ok(if number.is_finite() { Node::Inferred(number.into()) } else { Node::NonFinite })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Node, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items)).map(Node::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(Node::Map(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HUGE: &str = "123456789012345678901234567890";

    fn read(text: &str, scalars: Scalars) -> String {
        serde_json::to_string(&yaml(text, scalars).unwrap()).unwrap()
    }

    /// Checks that a scalar keeps its text wherever it is.
    fn assert_kept(scalar: &str, scalars: Scalars) {
        for (document, expected) in [
            ("@", r#""@""#),
            ("\u{feff}# é\r\né: @ # why\r\n", r#"{"é":"@"}"#),
            (r#"{"a":[@,null],"b":@}"#, r#"{"a":["@",null],"b":"@"}"#),
            ("@: x", r#"{"@":"x"}"#),
            ("- &x @\n- *x", r#"["@","@"]"#),
            ("- &x {a: @}\n- *x\n- <<: *x", r#"[{"a":"@"},{"a":"@"},{"a":"@"}]"#),
        ] {
            let document = document.replace('@', scalar);
            assert_eq!(read(&document, scalars), expected.replace('@', scalar), "{document}");
        }
    }

    #[test]
    fn no_integer_becomes_another_number() {
        for scalar in ["0644", "-007", "+01", "00", "0_8", HUGE, "-9223372036854775809"] {
            assert_kept(scalar, Scalars::Typed);
        }
        assert_kept("0x0123456789abcdef0123456789abcdef", Scalars::Typed);
        let source = format!(r#"["\\",{HUGE},"\" {HUGE} \n",-{HUGE} ,1e30,18446744073709551615]"#);
        let expected =
            format!(r#"["\\","{HUGE}","\" {HUGE} \n","-{HUGE}",1e+30,18446744073709551615]"#);
        assert_eq!(serde_json::to_string(&json(&source).unwrap()).unwrap(), expected);
    }

    #[test]
    fn a_float_that_is_not_finite_keeps_its_text() {
        for scalar in [".inf", "-.Inf", ".nan", "81e4567"] {
            assert_kept(scalar, Scalars::Typed);
        }
        assert_eq!(read("81e2", Scalars::Typed), "8100.0");
    }

    #[test]
    fn a_standard_tag_may_have_one_exclamation_mark() {
        let text = "é: [!str 1, &a !int '2', *a, !binary eA==, !own 3, !!str 4, '!str 5']";
        assert_eq!(read(text, Scalars::Typed), r#"{"é":["1",2,2,"x",3,"4","!str 5"]}"#);
    }

    #[test]
    fn every_scalar_can_keep_its_text() {
        for scalar in ["0644", "1.10", "NO", "on", "1e3", "123e4567", "0x1F", "true", "80", HUGE] {
            assert_kept(scalar, Scalars::AsWritten);
        }
        assert_eq!(read("[!!int '1', !!float 2]", Scalars::AsWritten), r#"["1","2"]"#);
    }

    #[test]
    fn other_documents_are_read_as_by_the_parser_alone() {
        for text in [
            "",
            "# nothing",
            "z: [true, NO, 0, -1, 8080, 1.5, 0.5, 1e3, 0x1F, 18446744073709551615, !!float 5]\na:",
            "a: |\n  x\nb: !!binary eA==\n1: ~\n~: {}\n[c]: !own []\n",
            "a: 1\na: 2",
            "a\n---\nb",
        ] {
            let expected = serde_saphyr::from_str::<Value>(text).ok();
            let found = yaml(text, Scalars::Typed).ok();
            assert_eq!(format!("{found:?}"), format!("{expected:?}"), "{text}");
        }
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        for depth in [64, 100_000] {
            let text = format!("{}{}", "[".repeat(depth), "]".repeat(depth));
            assert_eq!(yaml(&text, Scalars::Typed).is_ok(), depth == 64);
        }
    }

    #[test]
    fn the_copies_of_nested_merges_are_limited() {
        let map = format!("{{a: [{}]}}", "x,".repeat(limits::YAML_ANCHOR_EVENTS / 2));
        for (shape, fits) in [
            ("[{<<: M}, {<<: M}, {<<: M, <<: {b: !tag 1}}]", true),
            ("{<<: {<<: M}}", false),
            ("{<<: [{<<: M}], <<: {}}", false),
        ] {
            assert_eq!(yaml(&shape.replace('M', &map), Scalars::Typed).is_ok(), fits, "{shape}");
        }
    }

    #[test]
    fn the_copies_of_nested_anchors_are_limited() {
        let items = "x,".repeat(limits::YAML_ANCHOR_EVENTS / 2);
        assert!(yaml(&format!("&a [[[{items}]]]"), Scalars::Typed).is_ok());
        assert!(yaml(&format!("&a [&b [&c [{items}]]]"), Scalars::Typed).is_err());
    }
}
