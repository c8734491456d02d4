//! Decides from an agent's answers whether an installation has succeeded. Pure.

use remora_admin_api::{AgentStatus, BoardEntry};
use remora_lifecycle::subject;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Ready,
    /// A new server waits for the others, which are installed later.
    Bootstrapping,
    Failed(String),
    /// The agent may still become ready.
    Pending(String),
}

/// Describes the entries of the agent's own board that match, if any. The problems that a server
/// lists would not do, because they include those of other hosts.
fn describe(status: &AgentStatus, matches: impl Fn(&BoardEntry) -> bool) -> Option<String> {
    let entries = status.board.iter().flatten().filter(|entry| matches(entry));
    let lines = entries.map(|BoardEntry { subject, text, .. }| {
        let file = subject.strip_prefix("files/reload/").or(subject.strip_prefix("files/"));
        format!("{}: {}", file.unwrap_or(subject), text.replace('\n', " "))
    });
    Some(lines.collect::<Vec<_>>().join("\n")).filter(|text| !text.is_empty())
}

fn is_file(entry: &BoardEntry, level: &str) -> bool {
    entry.level == level && entry.subject.starts_with("files/")
}

pub(super) fn failed_files(status: &AgentStatus) -> Option<String> {
    describe(status, |entry| is_file(entry, "failed"))
}

/// Returns true if the agent confirms that it runs with all of the config that it has read last.
pub(super) fn has_applied_config(status: Option<&AgentStatus>) -> bool {
    let board = status.and_then(|status| status.board.as_ref());
    board.is_some_and(|board| board.iter().all(|entry| entry.subject != subject::CONFIG))
}

/// `unready` is the reason why the agent's probes fail, if they do.
pub(super) fn judge(unready: Option<String>, status: Option<&AgentStatus>) -> Outcome {
    match &unready {
        Some(why) if why.contains("of another cluster") => return Outcome::Failed(why.clone()),
        Some(why) if denies_service(why) => return Outcome::Failed(why.clone()),
        Some(why) if is_bootstrapping(why) => return Outcome::Bootstrapping,
        _ => {}
    }
    let Some(status) = status.filter(|status| !status.files_pending) else {
        let why = unready.unwrap_or_else(|| "a template or its command has not finished".into());
        return Outcome::Pending(why);
    };
    if let Some(failures) = failed_files(status) {
        return Outcome::Failed(failures);
    }
    let why = match unready {
        // The probe names only the files.
        Some(why) if why.contains(": not written ") => {
            let is_cause =
                |it: &BoardEntry| is_file(it, "warning") && !it.text.ends_with("the first sync");
            describe(status, is_cause).or(Some(why))
        }
        Some(why) => Some(why),
        // An agent stays ready while the servers refuse it or its new token, or a new template lacks data.
        None => describe(status, |entry| {
            let is_refused =
                ["cluster/token", subject::ADMISSION].contains(&entry.subject.as_str());
            let waits =
                entry.text.starts_with("waiting for ") || entry.text.contains(": waiting for ");
            entry.level != "ok" && is_refused || is_file(entry, "warning") && waits
        }),
    };
    why.map_or(Outcome::Ready, Outcome::Pending)
}

/// Recognizes an edge whose config has a service that its rights do not cover.
pub(super) fn denies_service(reason: &str) -> bool {
    // The first text is about its policies, the second about the list of `--service`.
    reason.contains("may not register") || reason.contains("does not allow the service")
}

/// Recognizes `met 1 of 3 agents`.
fn is_bootstrapping(reason: &str) -> bool {
    let words: Vec<&str> = reason.split([' ', ':']).collect();
    words.windows(5).any(|words| matches!(words, ["met", _, "of", _, "agents"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Outcome::*;
    use super::*;

    #[test]
    fn a_config_counts_as_applied_only_if_the_agent_says_so() {
        let entry = |subject| json!({ "level": "warning", "subject": subject, "text": "" });
        for (status, expected) in [
            (json!({ "board": [] }), true),
            (json!({ "board": [entry("dns/staleness")] }), true),
            (json!({ "board": [entry(subject::CONFIG)] }), false),
            (json!({}), false),
            (json!(null), false),
        ] {
            let parsed: Option<AgentStatus> = serde_json::from_value(status.clone()).unwrap();
            assert_eq!(has_applied_config(parsed.as_ref()), expected, "{status}");
        }
    }

    #[test]
    fn an_agent_is_ready_only_if_its_files_and_its_token_work() {
        let pending = |why: &str| Pending(why.to_owned());
        let foreign = "the join token is of another cluster";
        let denied = "registered: this agent may not register the service db";
        for (unready, entry, expected) in [
            (Some(denied), ["ok", "a", ""], Failed(denied.into())),
            (Some("registered: not yet"), ["ok", "a", ""], pending("registered: not yet")),
            (None, ["ok", "files//a", "up to date"], Ready),
            (None, ["warning", "dns/staleness", "old"], Ready),
            (None, ["failed", "files/reload//a", "exit\n1"], Failed("/a: exit 1".into())),
            (None, ["warning", "files//a", "waiting for b"], pending("/a: waiting for b")),
            (None, ["warning", "cluster/token", "retired"], pending("cluster/token: retired")),
            (Some("files: not written yet"), ["warning", "files//a", "b"], pending("/a: b")),
            (Some("synced: no"), ["ok", "a", ""], pending("synced: no")),
            (Some("synced: met 1 of 3 agents: s1"), ["ok", "a", ""], Bootstrapping),
            (Some(foreign), ["ok", "a", ""], Failed(foreign.into())),
        ] {
            let [level, subject, text] = entry;
            let status = json!({ "board": [{ "level": level, "subject": subject, "text": text }] });
            let mut status: AgentStatus = serde_json::from_value(status).unwrap();
            assert_eq!(judge(unready.map(String::from), Some(&status)), expected);
            status.files_pending = true;
            assert_ne!(judge(unready.map(String::from), Some(&status)), Ready);
        }
    }
}
