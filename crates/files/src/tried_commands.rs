//! Records which commands each file has had. A mistake in a new command must show when it is
//! configured, and not at the next change of its file, which may be weeks away.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use remora_identity::digest_of;

/// A directory with the digest of each command. A lost or damaged record only repeats a command.
pub(super) struct TriedCommands {
    directory: Option<PathBuf>,
    /// Nothing is known of the last run, which may have been an earlier release's. Its commands count
    /// as tried, so that an upgrade reloads no app.
    pub(super) is_first_start: bool,
}

/// A command that has not run for its file yet.
pub(super) struct Untried {
    record: PathBuf,
    digest: String,
}

impl TriedCommands {
    pub(super) fn open(data_dir: Option<&Path>) -> TriedCommands {
        let directory = data_dir.map(|it| it.join("commands"));
        let is_first_start =
            directory.as_ref().is_some_and(|it| DirBuilder::new().mode(0o700).create(it).is_ok());
        TriedCommands { directory: directory.filter(|it| it.is_dir()), is_first_start }
    }

    /// `kind` distinguishes the commands of one file.
    pub(super) fn untried(&self, file: &Path, kind: &str, command: &str) -> Option<Untried> {
        let name = format!("{}.{kind}", digest_of(file.as_os_str().as_encoded_bytes()));
        let record = self.directory.as_ref()?.join(name);
        let untried = Untried { record, digest: digest_of(command.as_bytes()).to_string() };
        if self.is_first_start {
            untried.record();
            return None;
        }
        (fs::read_to_string(&untried.record).unwrap_or_default() != untried.digest)
            .then_some(untried)
    }
}

impl Untried {
    pub(super) fn record(&self) {
        if let Err(error) = fs::write(&self.record, &self.digest) {
            tracing::warn!(file = %self.record.display(), %error, "cannot record a command");
        }
    }
}
