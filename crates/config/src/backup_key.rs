//! The key that encrypts the agents' CA in backups.

use std::path::Path;

use data_encoding::HEXLOWER;

use remora_identity::{ApiAuthority, IdentityError, Key, SealingKey};
use remora_tls::{read_private_key, read_secret};

use super::error::{ConfigError, Result};
use super::schema::File;

pub(super) const SETTING: &str = "cluster.backup_key_file";
/// 128 bits in hexadecimal. The secret is not stretched, so it must be too long to guess.
const MIN_SECRET: usize = 32;
const PEM_MARKER: &[u8] = b"-----BEGIN ";

/// Returns the key of this config: that of its own setting, or else of `http.tls.ca_key`.
pub(super) fn resolve(file: &File) -> Result<Option<SealingKey>> {
    let auto_tls = file.http.tls.as_ref().filter(|tls| tls.auto);
    let ca_key = auto_tls.and_then(|tls| tls.ca_key.as_deref());
    file.cluster.backup_key_file.as_deref().or(ca_key).map(read_backup_key).transpose()
}

/// Derives the key from a file with either the private key of the API's CA or a random secret.
/// Stored backups depend on the result, so it must never change.
pub fn read_backup_key(file: &Path) -> Result<SealingKey> {
    let unreadable = |error| ConfigError::setting("cluster", error);
    let contents = read_secret("backup_key_file", file).map_err(unreadable)?;
    // Other PEM is an error and not a secret: it may be a certificate, which is public.
    if contents.windows(PEM_MARKER.len()).any(|part| part == PEM_MARKER) {
        let der = read_private_key("backup_key_file", file).map_err(unreadable)?;
        let key = Key::from_der(&der).and_then(ApiAuthority::new).and_then(|it| it.backup_key());
        return key.map_err(|error| invalid(file, &error.to_string()));
    }
    // Editors and secret stores add or drop a line break. In binary data, every byte counts.
    let is_text = std::str::from_utf8(&contents).is_ok();
    let secret = if is_text { contents.trim_ascii() } else { contents.as_slice() };
    if secret.len() < MIN_SECRET {
        let why = format!("needs at least {MIN_SECRET} random bytes: use `openssl rand -hex 32`");
        return Err(invalid(file, &why));
    }
    SealingKey::derive(secret).map_err(|error| invalid(file, &error.to_string()))
}

fn invalid(file: &Path, why: &str) -> ConfigError {
    ConfigError::setting(SETTING, format!("{}: {why}", file.display()))
}

/// Identifies a key without revealing it, so that servers can compare theirs.
pub(super) fn fingerprint(key: &SealingKey) -> Result<String> {
    let failed = |error: IdentityError| ConfigError::setting(SETTING, error);
    let sealed = key.seal_deterministic(b"fingerprint").map_err(failed)?;
    Ok(HEXLOWER.encode(sealed.get(..8).unwrap_or(&sealed)))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use tempfile::NamedTempFile;

    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    fn store(contents: &[u8]) -> NamedTempFile {
        let mut file = NamedTempFile::new().unwrap();
        file.write_all(contents).unwrap();
        file
    }

    fn fingerprint_of(contents: &[u8]) -> Result<String> {
        fingerprint(&read_backup_key(store(contents).path())?)
    }

    fn new_authority() -> ApiAuthority {
        ApiAuthority::new(Key::generate().unwrap()).unwrap()
    }

    #[test]
    fn the_key_of_the_apis_ca_opens_the_backups_of_earlier_releases() {
        let authority = new_authority();
        let sealed = authority.backup_key().unwrap().seal_deterministic(b"bundle").unwrap();
        let key = read_backup_key(store(authority.key_pem().unwrap().as_bytes()).path()).unwrap();
        assert_eq!(*key.open(&sealed).unwrap(), b"bundle");
    }

    #[test]
    fn whitespace_around_a_secret_counts_only_in_binary_data() {
        let expected = fingerprint(&SealingKey::derive(SECRET.as_bytes()).unwrap()).unwrap();
        for text in [SECRET.to_owned(), format!("{SECRET}\n"), format!(" {SECRET}\r\n")] {
            assert_eq!(fingerprint_of(text.as_bytes()).unwrap(), expected, "{text:?}");
        }
        let mut binary = [0xff; MIN_SECRET];
        binary[0] = b'\n';
        assert_ne!(fingerprint_of(&binary).unwrap(), expected);
    }

    #[test]
    fn what_is_short_or_public_is_no_key() {
        let authority = new_authority();
        let short = format!("{}\n", &SECRET[1..]);
        for (text, expected) in [
            ("", "at least 32 random bytes"),
            (short.as_str(), "at least 32 random bytes"),
            (authority.certificate_pem(), "holds no private key"),
        ] {
            let error = fingerprint_of(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains("backup_key_file") && error.contains(expected), "{error}");
            assert!(!error.contains(&SECRET[1..]), "{error}");
        }
    }

    #[test]
    fn the_setting_takes_precedence_over_the_key_of_the_apis_ca() {
        let pem = new_authority().key_pem().unwrap();
        let (ca_key, secret) = (store(pem.as_bytes()), store(SECRET.as_bytes()));
        let auto =
            format!("http: {{ tls: {{ auto: true, ca_key: {} }} }}\n", ca_key.path().display());
        let own = format!("cluster: {{ backup_key_file: {} }}\n", secret.path().display());
        for (config, contents) in [
            ("node: a\n".to_owned(), None),
            (auto.clone(), Some(pem.as_str())),
            (own.clone(), Some(SECRET)),
            (format!("{auto}{own}"), Some(SECRET)),
        ] {
            let file = crate::parse(Path::new("remora.yaml"), &config).unwrap();
            let found = resolve(&file).unwrap().map(|key| fingerprint(&key).unwrap());
            let expected = contents.map(|text| fingerprint_of(text.as_bytes()).unwrap());
            assert_eq!(found, expected, "{config}");
        }
    }
}
