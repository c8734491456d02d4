//! Finds the join token: in a flag, the environment or the config file, in this order.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use remora_identity::{JoinToken, PublicToken};
use remora_model::{bare, decode_text, limits};
use remora_text::errors::os_error_text;

use super::error::{ConfigError, Result};

/// The environment variable that holds the token itself.
pub(super) const VARIABLE: &str = "REMORA_JOIN_TOKEN";
/// Maximum size of a token file, far more than any token needs. It keeps a wrong path from filling
/// the memory.
const MAX_SIZE: usize = 4096;
const JOIN: &str = "join token";
/// Means standard input in place of a path.
const STDIN: &str = "-";

/// Finds the join token, if there is one. `flag` and `file` are paths, and `environment` is the
/// value of [`VARIABLE`]. A member needs no token to rejoin, so a missing, unreadable or empty file
/// is no error for it.
pub(super) fn join_token(
    flag: Option<&PathBuf>,
    environment: Option<String>,
    file: Option<&PathBuf>,
    is_member: bool,
) -> Result<Option<JoinToken>> {
    let environment = environment.map(Zeroizing::new).filter(|text| !bare(text).is_empty());
    let (key, path) = match (flag, environment, file) {
        (None, Some(text), _) => return parse(VARIABLE, &text).map(Some),
        (Some(path), _, _) => ("--token-file", path),
        (None, None, Some(path)) => ("cluster.token_file", path),
        (None, None, None) => return Ok(None),
    };
    match read(key, path, JOIN) {
        Err(ConfigError::Missing { message, .. }) if is_member => {
            tracing::warn!("{key} is missing, but this agent keeps its membership: {message}");
            Ok(None)
        }
        text => parse(key, &text?).map(Some),
    }
}

fn parse(key: &str, text: &str) -> Result<JoinToken> {
    JoinToken::parse(text).map_err(|error| ConfigError::setting(key, error))
}

/// Reads a file that may have a token. `-` is standard input. `what` is the kind of token, for
/// errors.
pub(super) fn read(key: &str, path: &Path, what: &str) -> Result<Zeroizing<String>> {
    let failed = |why: String| ConfigError::setting(key, format!("{}: {why}", path.display()));
    // The buffer never grows, so no copy of the secret is left in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_SIZE + 1));
    let most = MAX_SIZE as u64 + 1;
    let taken = if path == Path::new(STDIN) {
        std::io::stdin().take(most).read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(most).read_to_end(&mut bytes))
    };
    // Secrets are often mounted late. At the next start the file may exist, and have content.
    let missing = |why: &str| ConfigError::Missing {
        key: key.to_owned(),
        message: format!("{}: {why}", path.display()),
    };
    taken
        .map_err(|error| missing(&format!("cannot read the {what}: {}", os_error_text(&error))))?;
    if bytes.len() > MAX_SIZE {
        return Err(failed(format!("too long for a {what}")));
    }
    match decode_text(&bytes) {
        Some(text) if bare(&text).is_empty() => Err(missing(&format!("the {what} is empty"))),
        Some(text) => Ok(Zeroizing::new(text.into_owned())),
        None => Err(failed(format!("not a {what}: the file is not text"))),
    }
}

/// Reads a token of the Consul API.
pub(super) fn read_token(key: &str, path: &Path) -> Result<String> {
    let text = read(key, path, "token")?;
    match bare(&text) {
        token if token.len() > limits::ACCESS_TOKEN || token.contains(char::is_whitespace) => {
            Err(ConfigError::setting(key, format!("{}: that is not a token", path.display())))
        }
        token => Ok(token.to_owned()),
    }
}

/// Parses `cluster.first_servers`.
pub(super) fn first_servers(texts: &[String]) -> Result<Vec<PublicToken>> {
    let invalid =
        || ConfigError::setting("cluster.first_servers", "expected what `remora init` has written");
    texts.iter().map(|text| PublicToken::parse(text).ok_or_else(invalid)).collect()
}

#[cfg(test)]
mod tests {
    use remora_model::{Digest, Role};

    use super::*;

    #[test]
    fn the_flag_wins_over_the_environment_and_that_over_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let tokens: Vec<JoinToken> = (0..3)
            .map(|n| JoinToken::generate(Role::Edge, Digest([n; 32])).expect("a token"))
            .collect();
        let stored = |n: usize| {
            let path = dir.path().join(n.to_string());
            std::fs::write(&path, format!("{}\n", *tokens[n].reveal())).expect("written");
            path
        };
        let (flag, file) = (stored(0), stored(2));
        let variable = || Some(tokens[1].reveal().to_string());
        let id =
            |token: Result<Option<JoinToken>>| token.expect("it is read").map(|token| token.id());
        let expected = |n: usize| Some(tokens[n].id());
        assert_eq!(id(join_token(Some(&flag), variable(), Some(&file), false)), expected(0));
        assert_eq!(id(join_token(None, variable(), Some(&file), false)), expected(1));
        assert_eq!(id(join_token(None, Some(" ".to_owned()), Some(&file), false)), expected(2));
        assert_eq!(id(join_token(None, None, None, false)), None);
    }

    #[test]
    fn errors_name_the_source_and_leak_no_secret() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("token");
        let secret = "0f".repeat(32);
        let error_text = |text: &[u8]| {
            std::fs::write(&path, text).expect("written");
            let error = join_token(None, None, Some(&path), false).expect_err("no token");
            error.to_string()
        };
        for text in [
            format!("rmr1-edge-{}-{}-{secret}", "0".repeat(64), "0".repeat(16)),
            format!("rmr1-edge-{secret}"),
            String::new(),
        ] {
            let error_text = error_text(text.as_bytes());
            assert!(error_text.starts_with("cluster.token_file: "), "{error_text}");
            assert!(!error_text.contains(&secret), "{error_text}");
        }
        assert!(error_text(&[0xff; 10]).contains("is not text"));
        assert!(error_text(&[b'a'; 5000]).contains("too long"));
        std::fs::remove_file(&path).expect("removed");
        let missing = join_token(Some(&path), None, None, false).expect_err("no file").to_string();
        assert!(missing.starts_with("--token-file: "), "{missing}");
        assert!(missing.contains(&path.display().to_string()), "{missing}");
        let error = join_token(Some(&path), None, None, false).expect_err("no file");
        assert!(error.is_transient(), "the file may come later");
        std::fs::write(&path, "\n").expect("written");
        let error = join_token(Some(&path), None, None, false).expect_err("no token");
        assert!(error.is_transient(), "{error}: the file may still be being written");
        std::fs::write(&path, "hello").expect("written");
        let error = join_token(Some(&path), None, None, false).expect_err("no token");
        assert!(!error.is_transient(), "{error}: it stays wrong");
        std::fs::remove_file(&path).expect("removed");
        let again = join_token(Some(&path), None, None, true).expect("a member needs none");
        assert!(again.is_none());
        std::fs::write(&path, "\n").expect("emptied");
        assert!(join_token(Some(&path), None, None, true).expect("an empty file").is_none());
        let wrong = join_token(None, Some("hello".to_owned()), None, false).expect_err("no token");
        assert!(wrong.to_string().starts_with("REMORA_JOIN_TOKEN: "), "{wrong}");
    }
}
