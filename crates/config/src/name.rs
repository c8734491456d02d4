//! The agent's node name: from the config, the previous run, or the host name.

use remora_model::NodeName;

use super::error::{ConfigError, Result};
use super::previous_run::PreviousRun;

/// Returns the agent's name. A container that is recreated has its old volume and a new host name.
/// It is the same agent, so it keeps its name.
pub(super) fn name(
    configured: Option<&NodeName>,
    previous: Option<&PreviousRun>,
) -> Result<NodeName> {
    match configured.or_else(|| previous.map(PreviousRun::name)) {
        Some(name) => Ok(name.clone()),
        None => host_name(),
    }
}

fn host_name() -> Result<NodeName> {
    let name = rustix::system::uname();
    let name = name.nodename().to_string_lossy();
    NodeName::new(&name).map_err(|error| {
        ConfigError::setting("node", format!("the host's name cannot be used: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use remora_identity::{DataDir, Identity};
    use remora_lifecycle::disk::RealDisk;

    use super::*;

    #[test]
    fn an_agent_keeps_its_name_when_its_host_has_another() {
        let dir = tempfile::tempdir().unwrap();
        let [before, configured] = ["3f2a9c", "web-1"].map(|name| NodeName::new(name).unwrap());
        let host = host_name().unwrap();
        let name = |configured: Option<&NodeName>, dir: Option<&Path>| {
            name(configured, PreviousRun::load(dir).as_ref()).unwrap()
        };
        assert_eq!(name(None, Some(dir.path())), host, "there is no previous run");
        let files = DataDir::new(Arc::new(RealDisk), dir.path().to_owned());
        files.store_identity(&Identity::new(before.clone(), 1)).unwrap();
        assert_eq!(name(None, Some(dir.path())), before);
        assert_eq!(name(Some(&configured), Some(dir.path())), configured);
        assert_eq!(name(None, None), host);
    }
}
