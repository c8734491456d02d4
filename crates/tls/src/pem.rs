//! Reads certificates and keys from PEM files, with errors that name the setting, file and line.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use remora_model::limits;

use crate::verify::{Authorities, Element, ListError, Revocations, SEQUENCE, public_key};

/// An invalid PEM file. `setting` is the key of the config, or the flag, that named the file.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    #[error("{setting}: {}: cannot be read: {source}", file.display())]
    Read { setting: String, file: PathBuf, source: io::Error },
    #[error("{setting}: {}: has more than {most} bytes", file.display())]
    Large { setting: String, file: PathBuf, most: usize },
    #[error(
        "{setting}: {path} has mode {mode:04o}, so others than its owner could read the key; \
         `chmod 600 {path}`",
        path = file.display()
    )]
    InsecurePermissions { setting: String, file: PathBuf, mode: u32 },
    #[error("{setting}: {}:{line}: {message}", file.display())]
    Content { setting: String, file: PathBuf, line: usize, message: String },
    #[error("TLS cannot be set up: {0}")]
    Provider(String),
}

/// The contents of a file. They may be secret, and are wiped when dropped.
pub struct Pem {
    setting: String,
    file: PathBuf,
    pub text: Zeroizing<Vec<u8>>,
    /// Permission bits.
    mode: u32,
    /// The user id of the file's owner, who can change them.
    owner: u32,
}

/// Reads a private key as DER. Fails if its file is too permissive, like that of a listener's key.
pub fn read_private_key(setting: &str, file: &Path) -> Result<Zeroizing<Vec<u8>>, PemError> {
    let pem = Pem::read(setting, file)?.check_mode(rustix::process::geteuid().as_raw())?;
    Ok(Zeroizing::new(pem.private_key()?.1.secret_der().to_vec()))
}

/// Reads a secret in any format. Its file must be as private as that of a key.
pub fn read_secret(setting: &str, file: &Path) -> Result<Zeroizing<Vec<u8>>, PemError> {
    Ok(Pem::read(setting, file)?.check_mode(rustix::process::geteuid().as_raw())?.text)
}

/// Returns the public key of each certificate in a PEM text, in DER. An invalid text has none.
pub fn certified_keys(text: &str) -> Vec<Vec<u8>> {
    let certificates = Pem::of_text("", text).certificates().unwrap_or_default();
    let keys = certificates.iter().filter_map(|(_, der)| public_key(der).ok());
    keys.map(|key| key.as_ref().to_vec()).collect()
}

/// The UTF-8 byte order mark, with which some editors begin a file.
const BOM: &[u8] = b"\xef\xbb\xbf";

/// A section from `BEGIN` to `END`.
struct Section {
    line: usize,
    kind: SectionKind,
    der: Vec<u8>,
}

impl Pem {
    pub fn read(setting: &str, file: &Path) -> Result<Pem, PemError> {
        Pem::read_at_most(limits::PEM_FILE, setting, file)
    }

    pub fn read_at_most(most: usize, setting: &str, file: &Path) -> Result<Pem, PemError> {
        let failed =
            |source| PemError::Read { setting: setting.to_owned(), file: file.to_owned(), source };
        let open = File::open(file).map_err(failed)?;
        // Metadata of the opened file: the name may belong to another file by now.
        let found = open.metadata().map_err(failed)?;
        let (mode, owner) = (found.mode() & 0o7777, found.uid());
        // A buffer that grows needs up to twice the memory, and leaves copies that are not wiped.
        let size = usize::try_from(found.len()).unwrap_or(most).min(most);
        let mut text = Zeroizing::new(Vec::with_capacity(size + 16 * 1024));
        open.take(most as u64 + 1).read_to_end(&mut text).map_err(failed)?;
        if text.len() > most {
            let (setting, file) = (setting.to_owned(), file.to_owned());
            return Err(PemError::Large { setting, file, most });
        }
        Ok(Pem { setting: setting.to_owned(), file: file.to_owned(), text, mode, owner })
    }

    /// Wraps a text that is not from a file.
    pub fn of_text(setting: &str, text: &str) -> Pem {
        let text = Zeroizing::new(text.as_bytes().to_vec());
        Pem { setting: setting.to_owned(), file: "text".into(), text, mode: 0, owner: 0 }
    }

    /// Returns an error if other users can read the file and it belongs to `user`, who can change
    /// that. A file of another owner, such as a mounted secret, is accepted as it is.
    pub fn check_mode(self, user: u32) -> Result<Pem, PemError> {
        if self.owner != user || !self.is_exposed() {
            return Ok(self);
        }
        let Pem { setting, file, mode, .. } = self;
        Err(PemError::InsecurePermissions { setting, file, mode })
    }

    /// Returns whether other users can read the file. A group may read a file of root, which is how
    /// root shares keys.
    pub fn is_exposed(&self) -> bool {
        let allowed = if self.owner == 0 { 0o740 } else { 0o700 };
        self.mode & 0o777 & !allowed != 0
    }

    /// Returns an error at a line of this file.
    pub fn at(&self, line: usize, message: impl Into<String>) -> PemError {
        let (setting, file) = (self.setting.clone(), self.file.clone());
        PemError::Content { setting, file, line, message: message.into() }
    }

    /// Returns all certificates in order, at least one, each with its line.
    pub fn certificates(&self) -> Result<Vec<(usize, CertificateDer<'static>)>, PemError> {
        let mut found = Vec::new();
        for section in self.sections()? {
            if section.kind != SectionKind::Certificate {
                continue;
            }
            let der = CertificateDer::from(section.der);
            if public_key(&der).is_err() {
                return Err(self.at(section.line, "is not a certificate"));
            }
            found.push((section.line, der));
        }
        if found.is_empty() {
            return Err(self.at(1, "holds no certificate (-----BEGIN CERTIFICATE-----)"));
        }
        Ok(found)
    }

    /// Returns the certificates as trusted authorities.
    pub fn authorities(&self) -> Result<Authorities, PemError> {
        let (lines, certificates): (Vec<_>, Vec<_>) = self.certificates()?.into_iter().unzip();
        Authorities::new(&certificates).map_err(|(position, error)| {
            let line = lines.get(position).copied().unwrap_or(1);
            self.at(line, format!("is not a valid certificate authority: {error}"))
        })
    }

    /// Returns all revocation lists, at least one. The file is PEM, or lists in DER, as authorities
    /// publish them. A list that cannot be read is an error, because skipping it would admit the
    /// clients that it revokes.
    pub fn revocations(&self, authorities: &Authorities) -> Result<Revocations, PemError> {
        if self.text.first() == Some(&SEQUENCE) {
            return self.der_revocations(authorities);
        }
        let mut lists = self.sections()?;
        lists.retain(|section| section.kind == SectionKind::Crl);
        if lists.is_empty() {
            return Err(self.at(1, "holds no revocation list (-----BEGIN X509 CRL-----)"));
        }
        for (line, text) in (1..).zip(self.text.split(|byte| *byte == b'\n')) {
            if text.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace()) {
                return Err(self.at(line, "is not text: the lists must be all PEM or all DER"));
            }
            let has = |word: &[u8]| text.windows(word.len()).any(|part| part == word);
            if has(b"-BEGIN ") && has(b"CRL-") && !lists.iter().any(|list| list.line == line) {
                return Err(self.at(line, "-----BEGIN X509 CRL----- must be a line of its own"));
            }
        }
        let mut revocations = Revocations::default();
        for list in lists {
            let added = revocations.add(&list.der, authorities);
            added.map_err(|error| self.at(list.line, error.to_string()))?;
        }
        Ok(revocations)
    }

    fn der_revocations(&self, authorities: &Authorities) -> Result<Revocations, PemError> {
        let mut revocations = Revocations::default();
        let mut rest = self.text.as_slice();
        while !rest.is_empty() {
            let offset = self.text.len() - rest.len();
            let invalid = |error: ListError| self.at(1, format!("at byte {offset}: {error}"));
            let (list, after) =
                Element::split(rest).ok_or_else(|| invalid(ListError::Malformed))?;
            revocations.add(list.bytes, authorities).map_err(invalid)?;
            rest = after.trim_ascii_start();
        }
        Ok(revocations)
    }

    /// Returns the only private key, with its line.
    pub fn private_key(&self) -> Result<(usize, PrivateKeyDer<'static>), PemError> {
        let mut found = None;
        for section in self.sections()? {
            let Some(key) = PrivateKeyDer::from_pem(section.kind, section.der) else { continue };
            if found.is_some() {
                return Err(self.at(section.line, "a second private key; there must be one"));
            }
            found = Some((section.line, key));
        }
        let none = "holds no private key (-----BEGIN PRIVATE KEY-----); encrypted ones cannot \
                    be used";
        found.ok_or_else(|| self.at(1, none))
    }

    /// Returns the certificates with their key, which is in the file `key`. Fails if they do not
    /// match.
    pub fn certified(
        &self,
        key: &Pem,
        provider: &CryptoProvider,
    ) -> Result<CertifiedKey, PemError> {
        let chain: Vec<_> = self.certificates()?.into_iter().map(|(_, der)| der).collect();
        let (line, private) = key.private_key()?;
        let loaded = provider.key_provider.load_private_key(private);
        let loaded = loaded.map_err(|error| key.at(line, format!("cannot be used: {error}")))?;
        let certified = chain.first().and_then(|leaf| public_key(leaf).ok());
        if loaded.public_key().is_some_and(|public| Some(public) != certified) {
            let whose = &self.setting;
            let why = format!("this key is not the one of the certificate in {whose}");
            return Err(key.at(line, why));
        }
        Ok(CertifiedKey::new(chain, loaded))
    }

    fn sections(&self) -> Result<Vec<Section>, PemError> {
        let mut found = Vec::new();
        let mut open: Option<(usize, Zeroizing<Vec<u8>>)> = None;
        for (i, line) in self.text.split(|byte| *byte == b'\n').enumerate() {
            // On any line, because bundles are made by concatenating files.
            let line = line.strip_prefix(BOM).unwrap_or(line);
            let begins = line.starts_with(b"-----BEGIN ");
            let ends = line.starts_with(b"-----END ");
            match &mut open {
                Some((start, _)) if begins => {
                    return Err(self.at(*start, "has a BEGIN without its END"));
                }
                None if begins => open = Some((i + 1, Zeroizing::new(Vec::new()))),
                _ => {}
            }
            let Some((_, text)) = &mut open else { continue };
            text.extend_from_slice(line);
            text.push(b'\n');
            if ends && let Some((start, text)) = open.take() {
                found.extend(self.section(start, &text)?);
            }
        }
        match open {
            Some((start, _)) => Err(self.at(start, "has a BEGIN without its END")),
            None => Ok(found),
        }
    }

    /// Parses a section. Returns none for a kind that is not needed, such as parameters of a curve.
    fn section(&self, line: usize, text: &[u8]) -> Result<Option<Section>, PemError> {
        use rustls::pki_types::pem::Error::{Base64Decode, MissingSectionEnd, NoItemsFound};
        match <(SectionKind, Vec<u8>)>::from_pem_slice(text) {
            Ok((kind, der)) => Ok(Some(Section { line, kind, der })),
            Err(NoItemsFound) => Ok(None),
            Err(MissingSectionEnd { .. }) => Err(self.at(line, "has an END of another BEGIN")),
            Err(Base64Decode(_)) => Err(self.at(line, "what follows BEGIN is not base64")),
            // The error does not include the text, which may be a key.
            Err(_) => Err(self.at(line, "is not a valid PEM section")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const HEAD: &str = "-----BEGIN CERTIFICATE-----\n";
    const TAIL: &str = "-----END CERTIFICATE-----\n";

    fn pem(text: &str) -> (tempfile::TempDir, Pem) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("x.pem");
        fs::write(&file, text).unwrap();
        let pem = Pem::read("http.tls.cert", &file).unwrap();
        (dir, pem)
    }

    fn error_of(text: &str) -> String {
        let (_dir, pem) = pem(text);
        pem.certificates().unwrap_err().to_string()
    }

    #[test]
    fn an_error_names_the_setting_the_file_and_the_line() {
        let cases = [
            ("", "x.pem:1: holds no certificate"),
            ("garbage\n", "x.pem:1: holds no certificate"),
            (&format!("# a\n{HEAD}AAAA\n{TAIL}"), "x.pem:2: is not a certificate"),
            (&format!("\n\n{HEAD}!!!!\n{TAIL}"), "x.pem:3: what follows BEGIN is not base64"),
            (&format!("{HEAD}AAAA\n"), "x.pem:1: has a BEGIN without its END"),
            (&format!("{HEAD}AAAA\n{HEAD}"), "x.pem:1: has a BEGIN without its END"),
            (&format!("{HEAD}AAAA\n-----END X-----\n"), "x.pem:1: has an END of another BEGIN"),
        ];
        for (text, expected) in cases {
            let message = error_of(text);
            assert!(message.starts_with("http.tls.cert: "), "{message}");
            assert!(message.contains(expected), "{text:?}: {message}");
        }
        let message = Pem::read("k", Path::new("/nonexistent")).err().unwrap().to_string();
        assert!(message.starts_with("k: /nonexistent: cannot be read: "), "{message}");
        let message = pem(&"x".repeat(limits::PEM_FILE)).1.certificates().unwrap_err();
        assert!(message.to_string().contains("holds no"), "{message}");
    }

    #[test]
    fn byte_order_marks_and_crlf_are_accepted() {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(vec!["a".to_owned()]).unwrap();
        let certificate = certificate.self_signed(&key).unwrap().pem();
        let list = "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n";
        for (mark, newline) in [("\u{feff}", "\n"), ("", "\r\n"), ("\u{feff}", "\r\n")] {
            let save = |text: &str| format!("{mark}{}", text.replace('\n', newline));
            assert!(pem(&save(&key.serialize_pem())).1.private_key().is_ok());
            assert_eq!(pem(&save(&certificate).repeat(2)).1.certificates().unwrap().len(), 2);
            assert_eq!(pem(&save(list)).1.sections().unwrap().len(), 1);
            assert!(Authorities::of_text(&save(&certificate)).is_ok());
        }
    }

    #[test]
    fn keys_and_certificates_are_told_apart() {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(vec!["a".to_owned()]).unwrap();
        let certificate = certificate.self_signed(&key).unwrap().pem();
        let (_dir, both) = pem(&format!("{}{certificate}", key.serialize_pem()));
        assert_eq!(both.private_key().unwrap().0, 1);
        let lines = key.serialize_pem().lines().count();
        assert_eq!(both.certificates().unwrap()[0].0, lines + 1);
        let (_dir, none) = pem(&certificate);
        let message = none.private_key().unwrap_err().to_string();
        assert!(message.contains(":1: holds no private key"), "{message}");
        let (_dir, two) = pem(&format!("{0}{0}", key.serialize_pem()));
        let message = two.private_key().unwrap_err().to_string();
        assert!(message.contains(&format!(":{}: a second private key", lines + 1)), "{message}");
    }

    #[test]
    fn a_key_that_others_can_read_is_refused_where_its_owner_runs_the_agent() {
        let (_dir, mut key) = pem("x");
        let [root, user] = [0, 65534];
        for (mode, of_root, of_user) in [
            (0o600, false, false),
            (0o400, false, false),
            (0o440, false, true),
            (0o640, false, true),
            (0o660, true, true),
            (0o604, true, true),
            (0o644, true, true),
        ] {
            for (owner, open) in [(root, of_root), (user, of_user)] {
                (key.mode, key.owner) = (mode, owner);
                assert_eq!(key.is_exposed(), open, "{mode:o} of {owner}");
                key = key.check_mode(owner + 1).unwrap();
            }
        }
        let message = key.check_mode(user).err().unwrap().to_string();
        let parts = ["mode 0644", "chmod 600", "http.tls.cert", "x.pem"];
        assert!(parts.iter().all(|part| message.contains(*part)), "{message}");
    }
}
