//! The config section `check_tls`.

use std::path::PathBuf;

use serde::Deserialize;

use remora_model::Folded;
use remora_registration::CheckTls;

use super::error::ConfigError;
use super::upstream::InstanceTlsSection;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckTlsSection {
    service: Option<String>,
    check: Option<String>,
    pub(super) ca: Option<PathBuf>,
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
}

pub(super) fn resolve(sections: &[CheckTlsSection]) -> Result<Vec<CheckTls>, ConfigError> {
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
