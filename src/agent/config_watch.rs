//! Detects changes of the files that a reload reads. Kubernetes updates a mounted ConfigMap or
//! Secret without telling the pod.
//!
//! The files are polled: such an update swaps a symbolic link in a parent directory, which inotify
//! does not report for the file.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tokio::time::sleep;

use remora_config::{Flags, Origin};
use remora_lifecycle::run_blocking;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The inode, size and modification time of a file; none if it is missing.
type Version = Option<(u64, u64, SystemTime)>;
type Versions = BTreeMap<PathBuf, Version>;

/// The files of a config, with the versions that the agent has loaded.
#[derive(Clone)]
pub(super) struct ConfigWatch {
    origin: Origin,
    /// The sources of the templates that flags have added.
    sources: Vec<PathBuf>,
    loaded: Versions,
}

impl ConfigWatch {
    /// Has to be called before the config is loaded, so that no change is missed.
    pub(super) fn new(origin: &Origin, flags: &Flags) -> ConfigWatch {
        let sources = flags.templates.iter().filter_map(|template| template.source.clone());
        let sources: Vec<PathBuf> = sources.collect();
        ConfigWatch { origin: origin.clone(), loaded: versions(origin, &sources), sources }
    }

    /// Returns once the files have changed, and then stayed the same for one interval: a file that
    /// is still being written must not deregister the services in its missing part. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        let mut previous = self.loaded.clone();
        loop {
            sleep(POLL_INTERVAL).await;
            let origin = self.origin.clone();
            let sources = self.sources.clone();
            let Ok(current) = run_blocking(move || versions(&origin, &sources)).await else {
                continue;
            };
            if current == previous && current != self.loaded {
                self.loaded = current;
                return;
            }
            previous = current;
        }
    }
}

fn versions(origin: &Origin, sources: &[PathBuf]) -> Versions {
    let mut versions = Versions::new();
    if let Origin::File(path) = origin {
        versions.insert(path.clone(), version(path));
    }
    // The reload reports an invalid config.
    let file = origin.load_without_service_dir().unwrap_or_default();
    let templates = file.templates.into_iter().filter_map(|template| template.source);
    let tokens = [file.acl.token_file, file.dns.token_file].into_iter().flatten();
    let entries = file.service_dir.into_iter().flat_map(fs::read_dir).flatten().flatten();
    let definitions = entries.map(|entry| entry.path());
    for path in sources.iter().cloned().chain(templates).chain(tokens).chain(definitions) {
        let version = version(&path);
        versions.insert(path, version);
    }
    versions
}

fn version(path: &Path) -> Version {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.ino(), metadata.len(), metadata.modified().ok()?))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_file_of_a_reload_is_watched_through_its_links() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let config = format!(
            "service_dir: {0}/services\nacl: {{ token_file: {0}/token }}\n\
             templates: [{{ source: {0}/source, destination: {0}/output }}]\n",
            dir.path().display()
        );
        for name in ["v1", "v2", "services"] {
            fs::create_dir(path(name)).unwrap();
        }
        for name in ["v1/config", "v2/config"] {
            fs::write(path(name), &config).unwrap();
        }
        symlink("v1", path("data")).unwrap();
        let mut watch = ConfigWatch::new(&Origin::File(path("data/config")), &Flags::default());
        let mut has_changed = async || timeout(POLL_INTERVAL * 5, watch.changed()).await.is_ok();
        for (name, expected) in
            [("output", false), ("source", true), ("token", true), ("services/a.yaml", true)]
        {
            fs::write(path(name), "text").unwrap();
            assert_eq!(has_changed().await, expected, "{name}");
        }
        symlink("v2", path("next")).unwrap();
        fs::rename(path("next"), path("data")).unwrap();
        assert!(has_changed().await);
        assert!(!has_changed().await, "a change is reported once");
    }
}
