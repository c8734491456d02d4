//! The file, FIFO or standard output that the audit log's thread writes to.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use remora_telemetry::write_to_fd;

/// The name that stands for standard output.
const STDOUT: &str = "-";
/// Interval at which the log checks whether its file was moved away, as `logrotate` does.
const REOPEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Destination {
    path: PathBuf,
    /// None for standard output, and until the first line for a FIFO.
    file: Option<File>,
    checked: Instant,
    /// True if the last line could not be written.
    is_failing: bool,
}

impl Destination {
    pub(super) fn open(path: &Path) -> io::Result<Destination> {
        // Opening a FIFO blocks until it has a reader, so that is left to the log's thread.
        let is_fifo = fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo());
        let file = if is_fifo || path == Path::new(STDOUT) { None } else { Some(append(path)?) };
        Ok(Destination { path: path.to_owned(), file, checked: Instant::now(), is_failing: false })
    }

    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let written = if self.path == Path::new(STDOUT) {
            write_to_fd(&io::stdout(), line)
        } else {
            self.file().and_then(|file| write_to_fd(file, line))
        };
        // Each outage is logged once, not each line that is lost.
        match &written {
            Err(error) if !self.is_failing => {
                tracing::error!(%error, "the audit log cannot be written: lines are lost");
            }
            Ok(()) if self.is_failing => tracing::info!("the audit log is written again"),
            _ => {}
        }
        self.is_failing = written.is_err();
        // Opening a regular file again ends a line that was written in part.
        self.file
            .take_if(|file| self.is_failing && file.metadata().is_ok_and(|file| file.is_file()));
        written
    }

    /// Returns the file that is at the path now.
    fn file(&mut self) -> io::Result<&File> {
        if self.checked.elapsed() >= REOPEN_CHECK_INTERVAL {
            self.checked = Instant::now();
            let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
            let at_path = fs::metadata(&self.path).map(id).ok();
            self.file.take_if(|file| file.metadata().map(id).ok() != at_path);
        }
        let file = match self.file.take() {
            Some(file) => file,
            None => append(&self.path)?,
        };
        Ok(self.file.insert(file))
    }
}

/// Opens the file. A line that a crash or a full disk has cut is ended, or it would spoil the next.
fn append(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    let mut last = *b"\n";
    if let Some(at) = file.metadata()?.len().checked_sub(1) {
        // The file may be write-only.
        let _ = File::open(path).and_then(|reader| reader.read_exact_at(&mut last, at));
    }
    if last != *b"\n" {
        write_to_fd(&file, b"\n")?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_line_does_not_spoil_the_next_one() {
        for (before, after) in [("", "{}\n"), ("{}\n", "{}\n{}\n"), ("{\"ti", "{\"ti\n{}\n")] {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(file.path(), before).unwrap();
            Destination::open(file.path()).unwrap().write(b"{}\n").unwrap();
            assert_eq!(fs::read_to_string(file.path()).unwrap(), after);
        }
    }
}
