//! Reads the file in which the kubelet keeps the annotation `remora.io/readiness` of this pod.

use std::path::Path;

use remora_model::Health;
use remora_text::errors::os_error_text;

const READY: &str = "ready";

/// Returns the health and the output of the check. The file is in memory, so this does not block.
pub(super) fn read(path: &Path) -> (Health, String) {
    match std::fs::read_to_string(path).as_deref().map(str::trim) {
        Ok(READY) => (Health::Passing, READY.to_owned()),
        Ok("") => (Health::Critical, "Kubernetes has not reported the pod's readiness".to_owned()),
        Ok(reason) => (Health::Critical, reason.to_owned()),
        Err(error) => {
            (Health::Critical, format!("cannot read {}: {}", path.display(), os_error_text(error)))
        }
    }
}
