//! Writes the files of a layout to a directory, and removes old ones.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use remora_lifecycle::disk::create_dir_durably;

use super::atomic_write::{self, InPlaceReason, RequiredAttributes, StagedFile, WriteMethod};
use super::error::WriteError;
use super::last_access::LastAccess;
use super::layout::{Layout, LayoutError};
use super::manifest::{self, Manifest};
use super::message::Message;
use super::pending_reload::PendingReload;

/// A directory, with the list of files that Remora wrote to it.
pub(super) struct Directory {
    root: PathBuf,
    /// Directory for content that waits for its check. `None` if there is no check.
    scratch_dir: Option<PathBuf>,
    /// The files that Remora wrote here, as the manifest on disk lists them.
    owned: Manifest,
    /// The entry of each owned file, as far as this process has rendered it.
    identities: BTreeMap<String, String>,
}

/// All new files, staged beside their destinations. No file has changed yet.
#[derive(Default)]
pub(super) struct StagedUpdate {
    pub(super) staged: Vec<(String, StagedFile)>,
    pub(super) refused: BTreeMap<String, LayoutError>,
    /// Errors that a retry may resolve.
    pub(super) problems: Vec<Message>,
    wanted: Manifest,
    /// Old files whose entries may still exist. They are removed only once all new ones are written.
    spared: BTreeSet<String>,
    is_partial: bool,
    kept: bool,
}

/// The result of updating a directory.
#[derive(Default)]
pub(super) struct UpdateResult {
    pub(super) written: u64,
    pub(super) removed: u64,
    /// Why a file was overwritten in place and not replaced.
    pub(super) in_place: Option<InPlaceReason>,
    /// True if the files are from another cluster and were kept, as this one has no keys for them.
    pub(super) kept: bool,
    pub(super) problems: Vec<Message>,
}

impl Directory {
    /// Creates the directory if needed, reads its manifest, and removes temporary files of a crash.
    pub(super) fn open(root: &Path, scratch_dir: Option<PathBuf>) -> Result<Directory, WriteError> {
        create_dir_durably(root, 0o777).map_err(WriteError::io("create the directory", root))?;
        let owned = manifest::load(root)?;
        atomic_write::sweep_tree(root);
        Ok(Directory { identities: BTreeMap::new(), root: root.to_owned(), scratch_dir, owned })
    }

    pub(super) fn files(&self) -> Vec<PathBuf> {
        let files = self.owned.files.iter().map(|file| self.root.join(file));
        files.chain([manifest::path(&self.root)]).collect()
    }

    /// Stages the files of a layout. If the cluster has changed and the new one has no keys below
    /// the prefix, the old files stay. Most likely the cluster is new, and its keys are yet to be
    /// written.
    pub(super) fn prepare(
        &mut self,
        cluster: String,
        layout: Layout,
        required: RequiredAttributes,
        last_access: &LastAccess,
    ) -> StagedUpdate {
        let spared = self.files_of_listed_entries(&layout);
        self.identities.retain(|file, _| self.owned.files.contains(file));
        self.identities.extend(layout.identities);
        let mut prepared =
            StagedUpdate { refused: layout.refused, spared, ..StagedUpdate::default() };
        let moved = self.owned.cluster.as_ref().is_some_and(|before| *before != cluster);
        if moved && layout.files.is_empty() && !self.owned.files.is_empty() {
            prepared.wanted = self.owned.clone();
            prepared.kept = true;
            return prepared;
        }
        let scratch_dir = self.scratch_dir.as_deref();
        prepared.wanted.cluster = Some(cluster);
        prepared.wanted.files.extend(self.owned.files.intersection(&layout.held).cloned());
        for (file, value) in layout.files {
            let destination = self.root.join(&file);
            let required = RequiredAttributes { former: last_access.get(&destination), ..required };
            match self.check_destination(&file) {
                Ok(()) => match atomic_write::stage(&destination, &value, required, scratch_dir) {
                    Ok(staged) => prepared.staged.extend(staged.map(|it| (file.clone(), it))),
                    Err(error) => prepared.problems.push(error.message()),
                },
                // If it is a file of Remora whose key was deleted, `finish` removes it.
                Err(LayoutError::NotADirectory(parent)) if self.owned.files.contains(&parent) => {
                    let why = format!("{parent:?} must be removed before {file:?} can be written");
                    prepared.problems.push(
                        Message::public("a file is in the way of a directory").with_detail(why),
                    );
                }
                Err(refused) => _ = prepared.refused.insert(file.clone(), refused),
            }
            prepared.wanted.files.insert(file);
        }
        prepared.is_partial = layout.is_partial
            || !prepared.refused.is_empty()
            || !layout.held.is_subset(&self.owned.files);
        prepared
    }

    /// Returns the old files that may still belong to an entry of a `for_each`. They are kept while
    /// some entry has no current file. Until then, a file is removed only if this process has seen
    /// its entry disappear, or if it is in the way of a new file.
    fn files_of_listed_entries(&self, layout: &Layout) -> BTreeSet<String> {
        let Some(entries) = &layout.entries else { return BTreeSet::new() };
        let old = self.owned.files.iter().filter(|file| !layout.files.contains_key(*file));
        let listed =
            old.filter(|file| self.identities.get(*file).is_none_or(|it| entries.contains(it)));
        listed.filter(|file| !layout.is_obstructed_by(file)).cloned().collect()
    }

    fn check_destination(&self, file: &str) -> Result<(), LayoutError> {
        if let Some(parent) = self.obstructing_parent(file) {
            return Err(LayoutError::NotADirectory(parent));
        }
        // This also applies if the content is equal: the file is not Remora's to update later.
        if let Ok(there) = fs::symlink_metadata(self.root.join(file))
            && (there.is_symlink() || (there.is_file() && !self.owned.files.contains(file)))
        {
            return Err(LayoutError::Foreign);
        }
        Ok(())
    }

    /// Returns the first part of the path to `file` that exists and is not a real directory. A
    /// symbolic link could lead anywhere.
    fn obstructing_parent(&self, file: &str) -> Option<String> {
        let mut above: Vec<&Path> = Path::new(file).ancestors().skip(1).collect();
        above.reverse();
        above
            .into_iter()
            .filter(|part| !part.as_os_str().is_empty())
            .find(|part| fs::symlink_metadata(self.root.join(part)).is_ok_and(|m| !m.is_dir()))
            .map(|part| part.to_string_lossy().into_owned())
    }

    /// Replaces files, and then removes old ones. Marks `pending_reload` before the first change.
    pub(super) fn finish(
        &mut self,
        prepared: StagedUpdate,
        pending_reload: Option<&PendingReload>,
    ) -> UpdateResult {
        let StagedUpdate { staged, wanted, kept, problems, spared, is_partial, refused: _ } =
            prepared;
        let mut finished = UpdateResult { kept, problems, ..UpdateResult::default() };
        let is_complete = !is_partial && finished.problems.is_empty();
        let mut gone: Vec<String> = self.owned.files.difference(&wanted.files).cloned().collect();
        gone.retain(|file| is_complete || !spared.contains(file));
        if let Some(pending_reload) = pending_reload
            && !(staged.is_empty() && gone.is_empty())
            && let Err(error) = pending_reload.mark(None)
        {
            finished.problems.push(error.message());
            return finished;
        }
        let mut owned = Manifest { cluster: wanted.cluster, files: self.owned.files.clone() };
        owned.files.extend(staged.iter().map(|(file, _)| file.clone()));
        // Also without a change, because someone may have edited or deleted the manifest.
        if !owned.files.is_empty() {
            // No new file may be written before the manifest lists it. Otherwise no later run would
            // remove it.
            if let Err(error) = manifest::store(&self.root, &owned) {
                finished.problems.push(error.message());
                return finished;
            }
            self.owned = owned;
        }
        for (_, staged) in staged {
            match staged.commit() {
                Ok(method) => {
                    finished.written += 1;
                    if let WriteMethod::InPlace(why) = method {
                        finished.in_place = Some(why);
                    }
                }
                Err(error) => finished.problems.push(error.message()),
            }
        }
        gone.retain(|file| finished.problems.is_empty() || !spared.contains(file));
        if !gone.is_empty() {
            self.remove(gone, &mut finished);
        }
        finished
    }

    fn remove(&mut self, gone: Vec<String>, finished: &mut UpdateResult) {
        for file in gone {
            match self.remove_one(&file) {
                Ok(removed) => {
                    finished.removed += u64::from(removed);
                    self.owned.files.remove(&file);
                }
                Err(error) => finished.problems.push(error.message()),
            }
        }
        if let Err(error) = manifest::store(&self.root, &self.owned) {
            finished.problems.push(error.message());
        }
    }

    /// Removes a file. Returns false if it does not exist, or is not the one that Remora wrote.
    fn remove_one(&self, file: &str) -> Result<bool, WriteError> {
        let path = self.root.join(file);
        let ours = self.obstructing_parent(file).is_none()
            && fs::symlink_metadata(&path).is_ok_and(|there| there.is_file());
        if !ours {
            return Ok(false);
        }
        match fs::remove_file(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(WriteError::io("remove", &path)(error)),
        }
        // The removal must be durable before the manifest drops the file.
        let mut parent = atomic_write::directory_of(&path);
        while parent != self.root && fs::remove_dir(parent).is_ok() {
            parent = atomic_write::directory_of(parent);
        }
        atomic_write::sync_directory(parent);
        Ok(true)
    }
}
