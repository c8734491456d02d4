//! The `acl` and `etcd` sections of the config.

use std::path::Path;
use std::time::SystemTime;

use uuid::fmt::Hyphenated;
use zeroize::Zeroizing;

use remora_access::{AclCommand, DefaultPolicy};
use remora_cluster::{ConfiguredAccess, OwnToken, OwnTokens};
use remora_model::{limits, unix_nanos, without_line_end};

use super::error::{ConfigError, Result};
use super::schema::{AclSection, DefaultSetting, File};
use super::token::{read, read_token};

/// Returns the command that enables ACLs in a cluster that this agent bootstraps. Returns `None` if
/// ACLs stay disabled.
pub(super) fn enable_command(section: &AclSection) -> Option<AclCommand> {
    let default = default_policy(section);
    // For display only. It is never compared.
    let created = unix_nanos(SystemTime::now());
    section.enabled.then_some(AclCommand::Enable { default, created })
}

fn default_policy(section: &AclSection) -> DefaultPolicy {
    match section.default_policy {
        DefaultSetting::Deny => DefaultPolicy::Deny,
        DefaultSetting::Allow => DefaultPolicy::Allow,
    }
}

/// Reads the credentials that a server gives to its cluster.
pub(super) fn configured_access(file: &File) -> Result<ConfiguredAccess> {
    let token_file = file.acl.management_token_file.as_deref();
    if token_file.is_some() && !file.acl.enabled {
        return Err(ConfigError::setting("acl.management_token_file", "needs acl.enabled: true"));
    }
    if token_file.is_none() && file.acl.anonymous_lookups {
        let why = "needs acl.management_token_file";
        return Err(ConfigError::setting("acl.anonymous_lookups", why));
    }
    Ok(ConfiguredAccess {
        management_token: token_file.map(management_token).transpose()?,
        default_policy: default_policy(&file.acl),
        anonymous_lookups: file.acl.anonymous_lookups,
        root_password: file.etcd.root_password_file.as_deref().map(root_password).transpose()?,
        use_service_account: file.acl.use_service_account,
    })
}

fn management_token(path: &Path) -> Result<Zeroizing<String>> {
    let key = "acl.management_token_file";
    let secret = Zeroizing::new(read_token(key, path)?);
    if secret.parse::<Hyphenated>().is_err() {
        return Err(ConfigError::setting(key, format!("{}: expected a UUID", path.display())));
    }
    Ok(secret)
}

fn root_password(path: &Path) -> Result<Zeroizing<String>> {
    let key = "etcd.root_password_file";
    let text = read(key, path, "password")?;
    let password = without_line_end(&text);
    if password.len() > limits::PASSWORD {
        let why = format!("{}: at most {} bytes are allowed", path.display(), limits::PASSWORD);
        return Err(ConfigError::setting(key, why));
    }
    Ok(Zeroizing::new(password.to_owned()))
}

/// Reads the tokens from the files that the config names.
pub fn own_tokens(file: &File) -> Result<OwnTokens> {
    let own = OwnTokens::default();
    for (kind, key, path) in [
        (OwnToken::Default, "acl.token_file", &file.acl.token_file),
        (OwnToken::Dns, "dns.token_file", &file.dns.token_file),
    ] {
        if let Some(path) = path {
            own.set(kind, &read_token(key, path)?);
        }
    }
    Ok(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_validated_and_errors_do_not_show_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let mut file = File::default();
        let error = |file: &File| configured_access(file).unwrap_err().to_string();
        file.acl.anonymous_lookups = true;
        assert!(error(&file).contains("needs acl.management_token_file"));
        file.acl.management_token_file = Some(path.clone());
        assert!(error(&file).contains("needs acl.enabled"));
        file.acl.enabled = true;
        std::fs::write(&path, "hunter2\n").unwrap();
        assert!(error(&file).ends_with("expected a UUID") && !error(&file).contains("hunter2"));
        std::fs::write(&path, " \"two words\" \r\n").unwrap();
        assert_eq!(root_password(&path).unwrap().as_str(), " \"two words\" ");
        for invalid in ["\n".to_owned(), "x".repeat(limits::PASSWORD + 1)] {
            std::fs::write(&path, invalid).unwrap();
            assert!(root_password(&path).is_err());
        }
    }

    #[test]
    fn a_token_file_is_trimmed_and_validated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        for (text, expected) in [
            ("b0d5-1\n", Ok("b0d5-1")),
            ("\"b0d5-1\"\r\n", Ok("b0d5-1")),
            (" \n", Err("acl.token_file: ")),
            ("two words", Err("that is not a token")),
        ] {
            std::fs::write(&path, text).unwrap();
            let read = read_token("acl.token_file", &path).map_err(|error| error.to_string());
            match expected {
                Ok(token) => assert_eq!(read.as_deref(), Ok(token)),
                Err(part) => assert!(read.as_ref().is_err_and(|e| e.contains(part)), "{read:?}"),
            }
        }
        let missing =
            read_token("dns.token_file", &dir.path().join("none")).unwrap_err().to_string();
        assert!(missing.contains("dns.token_file") && missing.contains("cannot read the token"));
    }
}
