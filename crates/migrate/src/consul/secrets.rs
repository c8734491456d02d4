//! Removes credentials from health checks, the only part of the output that holds free text of a
//! request or command. They are recognized by the names next to them.

use remora_model::{CheckDef, CheckKind, Target};

pub(super) const PLACEHOLDER: &str = "REDACTED";

/// Parts of the names of headers, parameters and flags that carry credentials.
const SECRET_NAMES: [&str; 8] =
    ["auth", "token", "secret", "passw", "pwd", "key", "cookie", "credential"];

/// Replaces credentials with the placeholder. Returns whether there were any.
pub(super) fn redact(checks: &mut [CheckDef]) -> bool {
    let mut has_secrets = false;
    for check in checks {
        let CheckKind::Probe { target, interval, timeout } = &check.kind else { continue };
        let redacted = redact_target(Target::clone(target));
        if redacted != **target {
            has_secrets = true;
            check.kind = CheckKind::probe(redacted, *interval, *timeout);
        }
    }
    has_secrets
}

fn redact_target(mut target: Target) -> Target {
    match &mut target {
        Target::Http(http) => {
            http.url = redact_text(&http.url);
            if is_secret_name(&http.body) {
                PLACEHOLDER.clone_into(&mut http.body);
            }
            for (_, values) in http.headers.iter_mut().filter(|(name, _)| is_secret_name(name)) {
                *values = vec![PLACEHOLDER.to_owned()];
            }
        }
        Target::Exec { argv } => {
            let mut is_value = false;
            for argument in argv {
                let redacted =
                    if is_value { PLACEHOLDER.to_owned() } else { redact_text(argument) };
                is_value = is_secret_flag(argument);
                *argument = redacted;
            }
        }
        Target::Tcp { .. }
        | Target::Udp { .. }
        | Target::Grpc { .. }
        | Target::H2Ping { .. }
        | Target::PodReadiness { .. } => {}
    }
    target
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_NAMES.iter().any(|part| name.contains(part))
}

/// Returns whether a word is a flag whose value is the next word.
fn is_secret_flag(word: &str) -> bool {
    word.starts_with('-') && !word.contains(['=', ' ']) && is_secret_name(word)
}

/// Redacts a URL, an argument or a shell command.
fn redact_text(text: &str) -> String {
    let mut words = Vec::new();
    let mut is_value = false;
    for word in text.split(' ') {
        let is_scheme = ["bearer", "basic"].contains(&word.to_ascii_lowercase().as_str());
        words.push(if is_value && !is_scheme { PLACEHOLDER.to_owned() } else { redact_word(word) });
        let is_header = word.ends_with(':') && is_secret_name(word);
        is_value = is_header || is_secret_flag(word) || (is_value && is_scheme);
    }
    words.join(" ")
}

/// Redacts the user information of a URL, and the values of `name=value` pairs.
fn redact_word(word: &str) -> String {
    let mut word = word.to_owned();
    if let Some((scheme, rest)) = word.split_once("://") {
        let authority = rest.split('/').next().unwrap_or(rest);
        if let Some(at) = authority.rfind('@') {
            word = format!("{scheme}://{PLACEHOLDER}{}", &rest[at..]);
        }
    }
    let pair = |part: &str| match part.split_once('=') {
        Some((name, _)) if is_secret_name(name) => {
            let separator = if part.ends_with('&') { "&" } else { "" };
            format!("{name}={PLACEHOLDER}{separator}")
        }
        _ => part.to_owned(),
    };
    word.split_inclusive(['?', '&']).map(pair).collect()
}
