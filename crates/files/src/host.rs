//! Supplies templates with files, time and addresses, and watches the files that they read or write.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use remora_lifecycle::process;
use remora_model::limits;
use remora_render::{Host, HostAddress};
use remora_text::errors::reason;

use super::config::Attributes;
use super::last_access::LastAccess;

/// Interval at which the files that a template has read are checked for changes.
const FILE_POLL: Duration = Duration::from_secs(2);
const DESTINATIONS_PER_POLL: usize = 256;

/// Where systems keep the rules of time zones (package `tzdata`).
const TIME_ZONES: &str = "/usr/share/zoneinfo";

/// This machine, for one rendering.
#[derive(Debug, Default)]
pub struct LocalHost {
    read: Mutex<ReadFiles>,
}

/// The files that a template has read, as they were before it read them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ReadFiles(BTreeMap<PathBuf, Option<FileStamp>>);

/// File metadata that differs after nearly every change of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    len: u64,
    modified: Option<SystemTime>,
    /// Mode, owner and group, where they are configured. The others are the operator's to change.
    access: [Option<u32>; 3],
}

impl LocalHost {
    /// Returns the files that were read since the last call.
    pub(super) fn take_files(&self) -> ReadFiles {
        std::mem::take(&mut *self.read.lock())
    }

    fn note(&self, path: &Path) {
        let mut read = self.read.lock();
        read.0.entry(path.to_owned()).or_insert_with(|| FileStamp::of_content(path));
    }
}

impl Host for LocalHost {
    fn read_file(&self, path: &str) -> Result<Vec<u8>, String> {
        self.note(Path::new(path));
        read(Path::new(path)).map_err(|error| format!("cannot read {path}: {}", reason(&error)))
    }

    fn exists(&self, path: &str) -> bool {
        self.note(Path::new(path));
        Path::new(path).exists()
    }

    fn now(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn time_zone(&self, name: &str) -> Result<Vec<u8>, String> {
        let is_name = |part: Component| matches!(part, Component::Normal(_));
        if name.is_empty() || !Path::new(name).components().all(is_name) {
            return Err(format!("there is no time zone {name:?}"));
        }
        fs::read(Path::new(TIME_ZONES).join(name)).map_err(|error| {
            format!("cannot read the time zone {name} in {TIME_ZONES}: {}", reason(&error))
        })
    }

    fn addresses(&self) -> Result<Vec<HostAddress>, String> {
        let default = remora_net::default_route_ip().ok();
        let all = remora_net::interface_addresses().map_err(|error| error.to_string())?;
        let address = |(interface, ip, prefix_len): (String, IpAddr, u8)| HostAddress {
            interface,
            ip,
            prefix_len,
            is_default: default == Some(ip),
        };
        Ok(all.into_iter().map(address).collect())
    }

    fn run(&self, argv: &[String]) -> Result<Vec<u8>, String> {
        let program = argv.first().map_or("", String::as_str);
        let most = limits::RENDERED_FILE;
        let ended = blocking(process::output(argv, limits::CHECK_TIMEOUT, most))?;
        let ended = ended.map_err(|error| format!("cannot run {program}: {}", reason(&error)))?;
        match ended.status {
            Some(status) if status.success() && !ended.said.is_cut() => Ok(ended.said.into_bytes()),
            Some(status) if status.success() => {
                Err(format!("{program} writes more than {most} bytes"))
            }
            Some(status) => Err(format!("{program} failed: {status}")),
            None => Err(format!("{program} took longer than {:?}", limits::CHECK_TIMEOUT)),
        }
    }

    fn lookup(&self, name: &str) -> Result<Vec<IpAddr>, String> {
        let host = if name.contains(':') { format!("[{name}]:0") } else { format!("{name}:0") };
        let found = blocking(remora_net::resolve(&host))?.map_err(|error| error.to_string())?;
        Ok(found.into_iter().map(|address| address.ip()).collect())
    }
}

/// Waits for `work` on this thread. Templates are rendered outside of the agent's runtime, where
/// that is allowed.
fn blocking<T>(work: impl Future<Output = T>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Ok(runtime.map_err(|error| error.to_string())?.block_on(work))
}

/// Reads a file, which must be a regular file: a pipe could block the template for ever.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut text = Vec::new();
    let most = limits::RENDERED_FILE as u64;
    fs::File::open(path)?.take(most + 1).read_to_end(&mut text)?;
    if text.len() as u64 > most {
        return Err(io::Error::other(format!("it has more than {most} bytes")));
    }
    Ok(text)
}

/// The files that a job has left up to date, as they were then.
#[derive(Default)]
pub(super) struct Destinations {
    files: Vec<(PathBuf, Option<FileStamp>)>,
    attributes: Attributes,
    last_access: LastAccess,
}

impl Destinations {
    /// Blocks while it reads the files' metadata.
    pub(super) fn of(
        paths: Vec<PathBuf>,
        attributes: Attributes,
        last_access: LastAccess,
    ) -> Destinations {
        last_access.retain(&paths);
        let mut destinations = Destinations { files: Vec::new(), attributes, last_access };
        for path in paths {
            let stamp = destinations.stamp(&path);
            destinations.files.push((path, stamp));
        }
        destinations
    }

    fn stamp(&self, path: &Path) -> Option<FileStamp> {
        self.last_access.observe(path).map(|metadata| FileStamp::of(&metadata, &self.attributes))
    }

    fn first_changed<'a>(&self, files: &'a [(PathBuf, Option<FileStamp>)]) -> Option<&'a Path> {
        let changed = files.iter().find(|(path, was)| self.stamp(path) != *was);
        changed.map(|(path, _)| path.as_path())
    }

    pub(super) fn are_intact(&self) -> bool {
        self.first_changed(&self.files).is_none()
    }

    /// Returns the first file that was edited or deleted, once there is one.
    pub(super) async fn changed(&self) -> &Path {
        // Batches bound the time for which a large directory blocks this thread.
        for batch in self.files.chunks(DESTINATIONS_PER_POLL).cycle() {
            tokio::time::sleep(FILE_POLL).await;
            if let Some(path) = self.first_changed(batch) {
                return path;
            }
        }
        std::future::pending().await
    }
}

impl ReadFiles {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns these files, and those that only `other` has.
    pub(super) fn merged_with(&self, other: &ReadFiles) -> ReadFiles {
        ReadFiles(other.0.clone().into_iter().chain(self.0.clone()).collect())
    }

    /// Returns each file, and whether it is still as it was read.
    pub(super) fn examine(&self) -> impl Iterator<Item = (&Path, bool)> {
        self.0.iter().map(|(path, stamp)| (path.as_path(), FileStamp::of_content(path) == *stamp))
    }

    /// Returns when a file has changed, appeared or disappeared. Never returns if there are none.
    pub(super) async fn changed(&self) {
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        while self.examine().all(|(_, is_unchanged)| is_unchanged) {
            tokio::time::sleep(FILE_POLL).await;
        }
    }
}

impl FileStamp {
    fn of_content(path: &Path) -> Option<FileStamp> {
        fs::metadata(path).ok().map(|metadata| FileStamp::of(&metadata, &Attributes::default()))
    }

    fn of(metadata: &Metadata, configured: &Attributes) -> FileStamp {
        FileStamp {
            inode: metadata.ino(),
            len: metadata.len(),
            modified: metadata.modified().ok(),
            access: [
                configured.mode.is_some().then(|| metadata.mode()),
                configured.owner.is_some().then(|| metadata.uid()),
                configured.group.is_some().then(|| metadata.gid()),
            ],
        }
    }
}
