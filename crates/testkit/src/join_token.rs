//! Join tokens as a user has them: texts that the program has printed.

use std::sync::LazyLock;

use super::client::run;
use super::paths;

/// Returns the join tokens of all clusters that this process bootstraps.
pub fn tokens() -> &'static OfflineTokens {
    static TOKENS: LazyLock<OfflineTokens> = LazyLock::new(OfflineTokens::generate);
    &TOKENS
}

/// A text of the form `rmr1-ROLE-DIGEST-ID-SECRET`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken(String);

impl JoinToken {
    /// Ignores white space around the token. Panics if the text has another form.
    pub fn parse(text: &str) -> JoinToken {
        let text = text.trim();
        let parts: Vec<&str> = text.split('-').collect();
        assert!(matches!(parts[..], ["rmr1", _, _, _, _]), "not a join token: {text:?}");
        JoinToken(text.to_owned())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn digest(&self) -> &str {
        self.part(2)
    }

    pub fn id(&self) -> &str {
        self.part(3)
    }

    pub fn secret(&self) -> &str {
        self.part(4)
    }

    fn part(&self, index: usize) -> &str {
        self.0.split('-').nth(index).unwrap()
    }
}

/// The tokens of a cluster that does not exist yet.
pub struct OfflineTokens {
    pub server: JoinToken,
    pub edge: JoinToken,
    pub relay: JoinToken,
}

impl OfflineTokens {
    pub fn generate() -> OfflineTokens {
        let output =
            run(paths::program(), &["join-token", "--offline", "--role", "relay"]).unwrap();
        let tokens: Vec<JoinToken> = output.lines().map(JoinToken::parse).collect();
        let [server, edge, relay] = tokens.try_into().unwrap();
        OfflineTokens { server, edge, relay }
    }
}
