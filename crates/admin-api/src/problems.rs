//! `/status/problems`: the result of the diagnosis.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use remora_model::Health;

/// Maximum number of problems in a report. The rest are only counted.
const MAX_PROBLEMS: usize = 100;
/// Maximum number of effects of one problem. The rest are only counted.
const MAX_EFFECTS: usize = 20;
/// Maximum number of characters of a check's output.
const MAX_OUTPUT_CHARS: usize = 500;

#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// The worst level of all problems, including omitted ones.
    pub verdict: Level,
    pub headline: String,
    /// False if ACLs hide something from the caller.
    pub complete: bool,
    /// The worst come first.
    pub problems: Vec<Problem>,
    pub omitted: usize,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Problem {
    pub level: Level,
    pub kind: Kind,
    pub name: String,
    /// What is wrong, without the name.
    pub summary: String,
    /// The failing check's output, or empty.
    pub output: String,
    /// A sentence, or empty.
    pub advice: String,
    /// A quoted command without the flags that select an agent, or empty.
    pub command: String,
    /// RFC 3339. None: unknown.
    pub since: Option<String>,
    /// The problems that this one causes, worst first. They have no effects themselves.
    pub effects: Vec<Problem>,
    /// The number of effects that are not listed.
    pub omitted: usize,
}

/// From good to bad. Only a verdict is passing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Passing,
    Warning,
    Critical,
}

/// What has a problem. An earlier kind is more likely the cause of a later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Cluster,
    Node,
    Quota,
    Service,
    Upstream,
    File,
    /// Also stands for a kind that a newer release has added.
    #[serde(other)]
    Agent,
}

impl Report {
    /// Builds a report of bounded size from problems that are in order.
    pub fn new(headline: String, complete: bool, mut problems: Vec<Problem>) -> Report {
        let verdict = problems.iter().map(|problem| problem.level).max().unwrap_or(Level::Passing);
        let omitted = problems.len().saturating_sub(MAX_PROBLEMS);
        problems.truncate(MAX_PROBLEMS);
        for problem in &mut problems {
            Problem::sort(&mut problem.effects);
            problem.omitted = problem.effects.len().saturating_sub(MAX_EFFECTS);
            problem.effects.truncate(MAX_EFFECTS);
        }
        Report { verdict, headline, complete, problems, omitted }
    }
}

impl Problem {
    pub fn new(level: Level, kind: Kind, name: &str, summary: String) -> Problem {
        Problem {
            level,
            kind,
            name: name.to_owned(),
            summary,
            output: String::new(),
            advice: String::new(),
            command: String::new(),
            since: None,
            effects: Vec::new(),
            omitted: 0,
        }
    }

    pub fn with_output(self, output: &str) -> Problem {
        Problem { output: output.trim().chars().take(MAX_OUTPUT_CHARS).collect(), ..self }
    }

    /// Returns the subject and the summary: `service web: no healthy instance`.
    pub fn title(&self) -> String {
        let kind = match self.kind {
            Kind::Cluster | Kind::Quota => "",
            Kind::Node => "node ",
            Kind::Service => "service ",
            Kind::Upstream => "upstream ",
            Kind::File => "file ",
            Kind::Agent => "agent ",
        };
        format!("{kind}{}: {}", self.name, self.summary)
    }

    /// Returns the worst level of this problem and its effects.
    pub fn worst_level(&self) -> Level {
        self.effects.iter().map(|effect| effect.level).fold(self.level, Level::max)
    }

    /// A cause is as bad as the worst of its effects.
    pub fn adopt_level_of_effects(&mut self) {
        self.level = self.worst_level();
    }

    /// Sorts the worst first. The agent's own problems often explain the others of a level.
    pub fn sort(problems: &mut [Problem]) {
        problems.sort_by_key(|it| {
            (Reverse(it.level), it.kind != Kind::Agent, it.kind, Reverse(it.effects.len()))
        });
    }
}

impl Level {
    pub fn as_str(self) -> &'static str {
        match self {
            Level::Passing => "passing",
            Level::Warning => "warning",
            Level::Critical => "critical",
        }
    }
}

impl From<Health> for Level {
    fn from(health: Health) -> Level {
        match health {
            Health::Passing => Level::Passing,
            Health::Warning => Level::Warning,
            Health::Critical => Level::Critical,
        }
    }
}

/// Returns the name to show for a check. The heartbeat has Consul's name only for Consul's clients.
pub fn check_title<'a>(id: &str, name: &'a str) -> &'a str {
    if id == remora_state::PRESENCE_CHECK { "agent heartbeat" } else { name }
}
