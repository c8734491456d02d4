//! The file or stream that a backup is read from.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;

use anyhow::{Context as _, anyhow};

use remora_cluster::{TrailerStripper, Unpacker};
use remora_import::etcd::{MAGIC_END, Snapshot, has_magic, spool_file};
use remora_state::{BackupReader, BackupSummary};
use remora_text::units::Unit;

use super::etcd;
use super::target::is_stdio;
use crate::cli::console::progress::Progress;
use crate::cli::{CliError, Result};

/// A backup that has been verified.
pub(super) enum Checked {
    /// With the id of its cluster, if that had edges or relays.
    Backup(File, Option<u128>),
    Etcd(Snapshot),
}

pub(super) struct Source {
    pub(super) file: File,
    /// The first bytes, which have been read from `file` to detect the format.
    pub(super) start: Vec<u8>,
    pub(super) name: String,
    /// True if the source can be read only once, like a pipe.
    pub(super) is_stream: bool,
}

impl Source {
    pub(super) fn open(file: &Path) -> Result<Source> {
        if is_stdio(file) {
            let file = io::stdin().as_fd().try_clone_to_owned()?.into();
            return Source::new(file, "standard input".to_owned(), true);
        }
        let name = file.display().to_string();
        let opened = File::open(file).with_context(|| format!("cannot read {name}"));
        let file = opened.map_err(CliError::usage)?;
        let is_stream = !file.metadata()?.is_file();
        Source::new(file, name, is_stream)
    }

    fn new(file: File, name: String, is_stream: bool) -> Result<Source> {
        let mut start = Vec::new();
        let read = (&file).take(MAGIC_END).read_to_end(&mut start);
        read.with_context(|| format!("cannot read {name}"))?;
        Ok(Source { file, start, name, is_stream })
    }

    /// Reads and verifies the backup, which may also be a snapshot of etcd.
    pub(super) fn check(&mut self) -> Result<Checked> {
        if has_magic(&self.start) {
            return etcd::read(self).map(Checked::Etcd);
        }
        // A pipe can be read only once.
        let mut copy = self.is_stream.then(spool_file).transpose()?;
        let summary = self.verify(copy.as_mut())?;
        let cluster = summary.has_edges.then_some(summary.head.cluster);
        Ok(Checked::Backup(copy.map_or_else(|| self.file.try_clone(), Ok)?, cluster))
    }

    /// Verifies the whole backup in little memory. Also copies it into the given file, if any.
    pub(super) fn verify(&mut self, copy: Option<&mut File>) -> Result<BackupSummary> {
        let reader = self.read(BackupReader::verifier(), copy)?;
        Ok(reader.summarize().with_context(|| self.name.clone())?)
    }

    /// Passes the whole backup to the reader, and returns that.
    pub(super) fn read(
        &mut self,
        mut reader: BackupReader,
        mut copy: Option<&mut File>,
    ) -> Result<BackupReader> {
        let progress = Progress::new("checking", Unit::Bytes, None);
        let mut stripper = TrailerStripper::default();
        let mut input = self.start.as_slice().chain(&self.file);
        let mut unpacker = Unpacker::default();
        let mut chunk = vec![0; Unpacker::PIECE];
        loop {
            let len = match input.read(&mut chunk) {
                Ok(0) => break,
                Ok(len) => len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(anyhow!("cannot read {}: {error}", self.name).into()),
            };
            progress.add(len);
            let chunk = &chunk[..len];
            if let Some(copy) = &mut copy {
                copy.write_all(chunk)
                    .context("cannot copy the backup to a temporary file (see TMPDIR)")?;
            }
            let backup = unpacker.push(chunk).with_context(|| self.name.clone())?;
            reader.push(&stripper.push(&backup)).with_context(|| self.name.clone())?;
        }
        let backup = unpacker.finish().with_context(|| self.name.clone())?;
        reader.push(&stripper.push(&backup)).with_context(|| self.name.clone())?;
        let last = stripper.finish().with_context(|| self.name.clone())?;
        reader.push(&last).with_context(|| self.name.clone())?;
        Ok(reader)
    }
}
