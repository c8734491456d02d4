//! Maps recorded ids and indexes to those of this run.

use std::collections::HashMap;
use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde_json::Value;

pub static UUID: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new("[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}").unwrap()
});
/// An index that a request took from an earlier response.
static INDEX: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?<before>[?&](?:index|cas)=|"Index":)(?<number>\d+)"#).unwrap()
});
static HASH: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("(?<before>[?&]hash=)(?<number>[0-9a-f]+)").unwrap());

/// Replaces an id that has no counterpart on the other side yet.
const NEW: &str = "<new id>";

/// Recorded ids with their counterparts in this run, in both directions.
#[derive(Debug, Default)]
pub struct IdMap {
    ours: HashMap<String, String>,
    recorded: HashMap<String, String>,
    /// Recorded indexes and hashes, with those of this run.
    numbers: HashMap<String, String>,
}

impl IdMap {
    pub fn learn(&mut self, recorded: &str, ours: &str) {
        if !self.ours.contains_key(recorded) && !self.recorded.contains_key(ours) {
            self.ours.insert(recorded.to_owned(), ours.to_owned());
            self.recorded.insert(ours.to_owned(), recorded.to_owned());
        }
    }

    /// Maps a recorded id to one of this run, even if either of them already has a counterpart.
    pub fn bind(&mut self, recorded: &str, ours: &str) {
        self.ours.insert(recorded.to_owned(), ours.to_owned());
        self.recorded.entry(ours.to_owned()).or_insert_with(|| recorded.to_owned());
    }

    pub fn learn_number(&mut self, recorded: &str, ours: &str) {
        self.numbers.insert(recorded.to_owned(), ours.to_owned());
    }

    /// Replaces recorded ids in a request by those of this run. An id that no response contained
    /// was chosen by the client, and stays.
    pub fn translate_ids(&mut self, text: &str) -> String {
        let ids: Vec<String> = UUID.find_iter(text).map(|id| id.as_str().to_owned()).collect();
        ids.iter().for_each(|id| self.learn(id, id));
        let ours = |found: &Captures<'_>| self.ours.get(&found[0]).unwrap_or(&ids[0]).clone();
        UUID.replace_all(text, ours).into_owned()
    }

    /// Replaces recorded indexes and hashes in a request by those of this run.
    pub fn to_our_numbers(&self, text: &str) -> String {
        let ours = |found: &Captures<'_>| {
            let number = &found["number"];
            let ours = self.numbers.get(number).map_or(number, String::as_str);
            format!("{}{ours}", &found["before"])
        };
        let text = INDEX.replace_all(text, ours);
        HASH.replace_all(&text, ours).into_owned()
    }

    /// Masks the ids in a recorded text that have no counterpart yet.
    pub fn recorded(&self, text: &str) -> String {
        let replacement = |found: &Captures<'_>| match self.ours.contains_key(&found[0]) {
            true => found[0].to_owned(),
            false => NEW.to_owned(),
        };
        UUID.replace_all(text, replacement).into_owned()
    }

    /// Replaces this run's ids by the recorded ones, and masks those without a counterpart.
    pub fn answered(&self, text: &str) -> String {
        let replacement = |found: &Captures<'_>| match self.recorded.get(&found[0]) {
            Some(recorded) => recorded.clone(),
            None => NEW.to_owned(),
        };
        UUID.replace_all(text, replacement).into_owned()
    }

    /// Replaces this run's ids by the recorded ones, and keeps those without a counterpart.
    pub fn to_recorded_ids(&self, text: &str) -> String {
        let known = |found: &Captures<'_>| {
            self.recorded.get(&found[0]).cloned().unwrap_or_else(|| found[0].to_owned())
        };
        UUID.replace_all(text, known).into_owned()
    }

    /// Learns ids from two texts at the same place of both answers.
    pub fn pair_texts(&mut self, recorded: &str, ours: &str) {
        let recorded: Vec<&str> = UUID.find_iter(recorded).map(|id| id.as_str()).collect();
        let ours: Vec<&str> = UUID.find_iter(ours).map(|id| id.as_str()).collect();
        if recorded.len() == ours.len() {
            recorded.into_iter().zip(ours).for_each(|(recorded, ours)| self.learn(recorded, ours));
        }
    }

    /// Learns ids from two JSON values. Their unordered arrays must already be sorted alike.
    pub fn pair(&mut self, recorded: &Value, ours: &Value) {
        match (recorded, ours) {
            (Value::String(recorded), Value::String(ours)) => self.pair_texts(recorded, ours),
            (Value::Array(recorded), Value::Array(ours)) if recorded.len() == ours.len() => {
                recorded.iter().zip(ours).for_each(|(recorded, ours)| self.pair(recorded, ours));
            }
            (Value::Object(recorded), Value::Object(ours)) => {
                for (name, value) in recorded {
                    let theirs = ours.get(name).or_else(|| {
                        let mut alone = ours.iter().filter(|_| ours.len() == recorded.len());
                        alone.find(|(other, _)| self.answered(other) == *name).map(|(_, v)| v)
                    });
                    if let Some(theirs) = theirs {
                        self.pair(value, theirs);
                    }
                }
            }
            _ => {}
        }
    }
}
