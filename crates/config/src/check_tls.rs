//! The config section `check_tls`.

use std::path::PathBuf;

use serde::Deserialize;

use remora_model::Folded;
use remora_registration::CheckTls;

use super::error::{ConfigError, Result};
use super::upstream::InstanceTlsSection;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckTlsSection {
    pub(super) service: Option<String>,
    check: Option<String>,
    #[serde(alias = "ca_file")]
    pub(super) ca: Option<PathBuf>,
    #[serde(alias = "cert_file")]
    pub(super) cert: Option<PathBuf>,
    #[serde(alias = "key_file")]
    pub(super) key: Option<PathBuf>,
}

pub(super) fn resolve(sections: &[CheckTlsSection]) -> Result<Vec<CheckTls>> {
    let mut entries = Vec::new();
    for (i, section) in sections.iter().cloned().enumerate() {
        let CheckTlsSection { service, check, ca, cert, key } = section;
        let name = format!("check_tls[{i}]");
        // A forgotten name must not hand the certificate to every check.
        let service = match (service.as_deref(), &check) {
            (Some("*"), None) | (None, Some(_)) => None,
            (Some("*" | ""), _) | (None, None) => {
                let message =
                    "needs a service's name, a check's id, both, or only `service: \"*\"`";
                return Err(ConfigError::setting(name, message));
            }
            (Some(service), _) => Some(Folded::new(service)),
        };
        let files =
            InstanceTlsSection { ca, cert, key, ..Default::default() }.resolve(&name)?.files;
        entries.push(CheckTls { service, check, files });
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::datacenters::LinkSection;
    use crate::yaml::parse_as;

    #[test]
    fn each_tls_block_of_a_client_accepts_both_spellings() {
        let file = Path::new("c.yaml");
        let paths = ["a", "b", "c"].map(|path| Some(PathBuf::from(path)));
        for (text, expected) in [
            ("ca: a\ncert: b\nkey: c", Some(paths.clone())),
            ("ca_file: a\ncert_file: b\nkey_file: c", Some(paths.clone())),
            ("ca: a\ncert_file: b\nkey: c", Some(paths)),
            ("ca: a\nca_file: b", None),
        ] {
            let check = parse_as::<CheckTlsSection>(file, text).ok();
            assert_eq!(check.map(|it| [it.ca, it.cert, it.key]), expected, "{text}");
            let upstream = parse_as::<InstanceTlsSection>(file, text).ok();
            assert_eq!(upstream.map(|it| [it.ca, it.cert, it.key]), expected, "{text}");
            let link = parse_as::<LinkSection>(file, &format!("http: [a]\n{text}")).ok();
            assert_eq!(link.map(|it| [it.ca_file, it.cert_file, it.key_file]), expected, "{text}");
        }
    }
}
