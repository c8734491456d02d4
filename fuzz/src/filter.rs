//! Filter expressions, and Go's regular expressions.

use std::sync::Arc;

use remora_filter::{Datum, Fields, Kind, Row};
use remora_go::regexp::{GoRegex, PatternBudget};

use super::{Target, split_part, text_seeds};
use remora_model::SortedMap;

pub const FILTER: Target = Target {
    name: "filter",
    run: evaluate,
    seeds: filter_seeds,
    words: "== != (( )) [\" \"] ` \\x22 \\u00e9 \\U0001f41f \\377 in or -0.5 0x1f \u{e9}",
};

pub const REGEX: Target = Target {
    name: "regex",
    run: search,
    seeds: regex_seeds,
    words: "(?i) (?s: (?U) (?P<n> (?<n> [^ [:alpha:] \\Q \\E \\pL \\P{Greek} \\x{10ffff} \\b \\B \
            \\A \\z \\d \\W \\s \\07 {2,} {0,1000} *? && -- ~~ \u{e9}",
};

const CHECK: Fields = &[("Name", Kind::Text), ("Port", Kind::Number)];
const FIELDS: Fields = &[
    ("Name", Kind::Text),
    ("Port", Kind::Number),
    ("Ready", Kind::Bool),
    ("Tags", Kind::Texts),
    ("Meta", Kind::Map(&Kind::Text)),
    ("Node", Kind::Part(CHECK)),
    ("Checks", Kind::Parts(CHECK)),
];

struct Instance {
    tags: Vec<Arc<str>>,
    meta: SortedMap<String>,
}

impl Row for &Instance {
    fn field(&self, name: &str) -> Datum<'_> {
        match name {
            "Name" => Datum::Text("web"),
            "Port" => Datum::Number(80),
            "Ready" => Datum::Bool(true),
            "Tags" => Datum::Texts(&self.tags),
            "Meta" => Datum::TextMap(&self.meta),
            "Node" => Datum::Part(Box::new(*self)),
            "Checks" => Datum::Parts(vec![Box::new(*self)]),
            _ => Datum::Nothing,
        }
    }
}

fn evaluate(input: &[u8]) -> Option<()> {
    let tree = remora_filter::parse(str::from_utf8(input).ok()?).ok()?;
    let meta = remora_model::Meta::from([("zone".to_owned(), "a".to_owned())]);
    let row = &Instance { tags: vec!["v1".into()], meta };
    let holds = remora_filter::typecheck(&tree, FIELDS).ok()?.holds(&row);
    // The printed form may be longer or deeper than the limits allow, but not mean anything else.
    let printed = remora_filter::parse(&tree.to_string()).ok()?;
    assert_eq!(remora_filter::typecheck(&printed, FIELDS).unwrap().holds(&row), holds, "{tree}");
    Some(())
}

fn search(input: &[u8]) -> Option<()> {
    let (pattern, text) = split_part(input);
    let pattern = str::from_utf8(pattern).ok()?;
    let text = str::from_utf8(text).ok()?;
    if !pattern.contains("\\E")
        && let Ok(quoted) = GoRegex::new(&format!("^\\Q{pattern}\\E$"))
    {
        assert!(quoted.matches(pattern), "a quoted text does not match itself");
    }
    let regex = GoRegex::new(pattern).ok()?;
    let matches = PatternBudget::default().compile(pattern).ok()?.matches(text);
    // An ASCII `\B` also holds inside a character, where engines need not agree.
    assert!(matches == regex.matches(text) || (pattern.contains("\\B") && !text.is_ascii()));
    Some(())
}

fn filter_seeds() -> Vec<Vec<u8>> {
    text_seeds(&[
        r#"Name == "web" and Port != 81"#,
        r#"not (v1 in Tags or Tags is empty) and Meta is not empty"#,
        r#"Meta["zone"] matches `^a.*$` or Meta.rack not matches "\\d+""#,
        r#"Checks.Name contains "e" and Node.Port == -1 and Ready == true"#,
        r#"("x" not in Name) or not not Tags not contains "\t""#,
    ])
}

fn regex_seeds() -> Vec<Vec<u8>> {
    text_seeds(&[
        "^geo-(.*?)-([^\\-]+)$\n~~\ngeo-db-a",
        "(?i)(?P<name>\\w+)\\s*=\\s*(?:\\d{1,3}|[[:alpha:]]+)\\b\n~~\nPort = 80",
        "\\Qa.b\\E|[]a-c&\\d]{2}|\\x41\\101\\pL\n~~\nAA\u{e9}",
    ])
}
