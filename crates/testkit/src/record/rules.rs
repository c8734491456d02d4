//! Rules for intended differences from recorded answers, each with its reason and its expected
//! number of hits.

use std::collections::BTreeMap;

use regex::Regex;

/// Reasons why a response may differ. Only the last two may leave the new text unchecked.
const CLASSES: [&str; 5] = ["newer", "bug", "design", "left out", "library text"];
const LAX: [&str; 2] = ["left out", "library text"];

/// How a rule changes a recorded response.
pub trait Change: Sized {
    /// Parses a line of a rule from its first word and the rest.
    fn read(word: &str, text: &str) -> Option<Self>;
    /// Returns whether the change leaves a part of the response unchecked.
    fn is_lax(&self) -> bool;
    /// Describes the change for the document.
    fn describe(&self) -> String;
}

/// One intended difference. `C` is the type of its changes.
#[derive(Debug, Clone)]
pub struct Rule<C> {
    pub id: String,
    pub class: String,
    /// Ids of blocks, ranges of them, or all of a file: `kv-001`, `kv-001..kv-005`, `kv-*`.
    pub blocks: Vec<String>,
    /// Patterns that the request and the recorded response must match.
    pub asked: Option<Regex>,
    pub answered: Option<Regex>,
    pub changes: Vec<C>,
    pub reason: String,
    /// The expected number of changed blocks in each file.
    pub hits: BTreeMap<String, usize>,
    found: BTreeMap<String, usize>,
}

/// All rules of a replay test, in the order in which they apply.
#[derive(Debug, Clone)]
pub struct Rules<C>(pub Vec<Rule<C>>);

impl<C: Change> Rules<C> {
    pub fn read(text: &str) -> Rules<C> {
        let paragraphs = text.split("\n\n").map(|text| {
            text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n")
        });
        Rules(paragraphs.filter(|text| !text.is_empty()).map(|text| rule(&text)).collect())
    }

    /// Returns an error for each rule whose expected number of hits in that file is wrong.
    pub fn miscounted(&self, topic: &str) -> Vec<String> {
        let counts = self.0.iter().map(|rule| {
            let declared = rule.hits.get(topic).copied().unwrap_or(0);
            let found = rule.found.get(topic).copied().unwrap_or(0);
            (&rule.id, declared, found)
        });
        counts
            .filter(|(_, declared, found)| declared != found)
            .map(|(id, declared, found)| {
                format!("rule {id}: {found} hits in {topic}, but declares {declared}")
            })
            .collect()
    }
}

impl<C> Rule<C> {
    pub fn applies_to(&self, id: &str, asked: &str, answered: &str) -> bool {
        let holds = |wanted: &Option<Regex>, text| wanted.as_ref().is_none_or(|w| w.is_match(text));
        let named = self.blocks.iter().any(|blocks| match blocks.split_once("..") {
            Some((first, last)) => topic_of(first) == topic_of(id) && first <= id && id <= last,
            None => match blocks.strip_suffix('*') {
                Some(begin) => id.starts_with(begin),
                None => blocks == id,
            },
        });
        named && holds(&self.asked, asked) && holds(&self.answered, answered)
    }

    /// Counts a block that the rule changed or left unchecked in part.
    pub fn hit(&mut self, id: &str) {
        *self.found.entry(topic_of(id).to_owned()).or_default() += 1;
    }
}

pub fn topic_of(id: &str) -> &str {
    id.rsplit_once('-').unwrap().0
}

fn rule<C: Change>(text: &str) -> Rule<C> {
    let mut rule = Rule {
        id: String::new(),
        class: String::new(),
        blocks: Vec::new(),
        asked: None,
        answered: None,
        changes: Vec::new(),
        reason: String::new(),
        hits: BTreeMap::new(),
        found: BTreeMap::new(),
    };
    for line in text.lines() {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let rest = rest.trim();
        match word {
            "rule" => rule.id = rest.to_owned(),
            "class" => rule.class = rest.to_owned(),
            "blocks" => rule.blocks.extend(rest.split(' ').map(str::to_owned)),
            "asked" => rule.asked = Some(Regex::new(rest).unwrap()),
            "answered" => rule.answered = Some(Regex::new(rest).unwrap()),
            "reason" => rule.reason = format!("{} {rest}", rule.reason).trim().to_owned(),
            "hits" => {
                for hits in rest.split(", ") {
                    let (topic, count) = hits.split_once(' ').unwrap();
                    rule.hits.insert(topic.to_owned(), count.parse().unwrap());
                }
            }
            word => {
                let change = C::read(word, rest);
                rule.changes.push(change.unwrap_or_else(|| panic!("{}: {line}", rule.id)));
            }
        }
    }
    let Rule { id, class, blocks, changes, reason, hits, .. } = &rule;
    assert!(CLASSES.contains(&class.as_str()), "rule {id}: class {class}");
    assert!(!reason.is_empty() && !blocks.is_empty() && !changes.is_empty(), "rule {id}: half");
    assert!(!hits.is_empty() && hits.values().all(|hits| *hits > 0), "rule {id}: no hits");
    let lax = changes.iter().any(Change::is_lax);
    assert!(
        !lax || LAX.contains(&class.as_str()),
        "rule {id}: class {class} must not leave the response unchecked"
    );
    rule
}
