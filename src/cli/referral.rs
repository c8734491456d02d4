//! Rewrites an operator's command for a live server, after an edge or relay has declined it.
//!
//! The command is printed and not sent: the user's token must not travel to an address that only
//! the edge vouches for.

use remora_admin_api::Referral;
use remora_identity::JoinToken;
use remora_text::{printable, shell};

/// Returns the error message. `arguments` are those of this process, without the program.
pub(super) fn explain(agent: &str, server: &Referral, arguments: &[String]) -> String {
    let Referral { name, host, url } = server;
    let name = printable(name);
    let place = match url {
        Some(_) if server.is_remotely_reachable() => format!("send it to {name}"),
        Some(_) => format!("{name} listens for HTTP on loopback only, so on its host {host}"),
        None => format!("{name} has no HTTP port, so on its host {host}, with its socket's path"),
    };
    let separator = arguments.iter().position(|word| word == "--").unwrap_or(arguments.len());
    let (flags, operands) = arguments.split_at(separator);
    let flags = without_flag(flags, "--http-addr");
    // Error messages end up in logs, so no secret is repeated.
    let secret = ["--token", "--from-token", "--from-auth", "--user", "--password"];
    let mut words = secret.iter().fold(flags.clone(), |words, flag| without_flag(&words, flag));
    let given = secret.into_iter().filter(|flag| without_flag(&flags, flag) != flags);
    let token = given.flat_map(|flag| [", with your ", flag, " added"]).collect::<String>();
    words.extend(["--http-addr", url.as_deref().unwrap_or("unix:PATH")].map(str::to_owned));
    words.extend_from_slice(operands);
    let words: Vec<String> = words.into_iter().map(without_join_secret).collect();
    let command = shell::command(["remora"].into_iter().chain(words.iter().map(String::as_str)));
    format!("this command needs a server, and {agent} is not one; {place}{token}: `{command}`")
}

/// Removes `FLAG VALUE` and `FLAG=VALUE`.
fn without_flag(words: &[String], flag: &str) -> Vec<String> {
    let mut kept = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == flag {
            words.next();
        } else if word.split_once('=').is_none_or(|(name, _)| name != flag) {
            kept.push(word.clone());
        }
    }
    kept
}

/// Replaces a join token by its id, which `join-token retire` accepts as well.
fn without_join_secret(word: String) -> String {
    JoinToken::parse(&word).map_or(word, |token| token.id().to_string())
}

#[cfg(test)]
mod tests {
    use remora_identity::OfflineTokens;

    use super::*;

    fn advice(url: Option<&str>, arguments: &[&str]) -> String {
        let url = url.map(str::to_owned);
        let server = Referral { name: "s1".to_owned(), host: [10, 0, 0, 1].into(), url };
        let arguments: Vec<String> = arguments.iter().map(|word| (*word).to_owned()).collect();
        explain("http://edge:1", &server, &arguments)
    }

    #[test]
    fn the_command_is_repeated_for_the_server() {
        let remote = Some("https://s1:8501");
        for (url, arguments, expected) in [
            (remote, &["servers"][..], "to s1: `remora servers --http-addr https://s1:8501`"),
            (
                remote,
                &["snapshot", "save", "--http-addr=e:1", "--", "-a b"],
                "`remora snapshot save --http-addr https://s1:8501 -- '-a b'`",
            ),
            (
                remote,
                &["revoke", "--token", "secret", "n1", "--token-file=t", "--http-addr", "e:1"],
                "--token added: `remora revoke n1 --token-file=t --http-addr https://s1:8501`",
            ),
            (
                Some("http://127.0.0.1:8500"),
                &["servers"],
                "on its host 10.0.0.1: `remora servers --http-addr http://127.0.0.1:8500`",
            ),
            (None, &["servers"], "socket's path: `remora servers --http-addr unix:PATH`"),
        ] {
            let text = advice(url, arguments);
            assert!(text.ends_with(expected), "{text}");
        }
    }

    #[test]
    fn the_credentials_of_an_imports_source_are_not_repeated() {
        for flag in ["--from-token", "--from-auth", "--user", "--password"] {
            let text = advice(None, &["import", flag, "secret"]);
            assert!(text.contains(flag) && !text.contains("secret"), "{text}");
        }
    }

    #[test]
    fn a_join_token_is_not_repeated() {
        let token = OfflineTokens::generate().expect("tokens").edge;
        let text = advice(None, &["join-token", "retire", &token.reveal()]);
        assert!(text.contains(&format!("retire {} --http-addr", token.id())), "{text}");
    }
}
