//! Applies the uploads of a project to a volume, just before a container starts.
//!
//! Containers mount only the volume's *top*. The directory beside it has the manifests of recent
//! uploads, and the files that they replaced. So moves, backups and restores keep all of that
//! together, and a rollback needs nothing from outside the volume.
//!
//! New files are staged first, and then recorded as pending. From there on each step can be
//! repeated, so the next start completes an upload that a crash has interrupted.

mod adopt;
mod commit;
mod files;
mod ledger;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::Path;

use pontoon_model::docker::{FileOwner, VolumeUpload};
use pontoon_uploads::{Comparison, Content, Entry, Manifest, Upload, buffered};
use serde::{Deserialize, Serialize};

use self::files::VolumeFiles;
pub use self::ledger::LEDGER_DIRECTORY;
use self::ledger::{Ledger, Pending};

const ENV_FILE: &str = ".env";

/// Names an upload on the manager that keeps it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UploadName {
    pub namespace: String,
    pub volume: String,
    pub id: String,
}

/// An upload's header, followed by the contents of its files.
pub trait UploadContents: BufRead {
    /// Creates the next file as a hard link instead of reading it, and returns whether it could.
    /// Only a file whose digest has been checked is linked.
    ///
    /// # Errors
    /// If the upload cannot be read.
    fn link_next(&mut self, _size: u64, _place: &Path) -> io::Result<bool> {
        Ok(false)
    }
}

impl<R: Read> UploadContents for BufReader<R> {}
impl UploadContents for io::Empty {}

/// The managers that keep uploads. Both methods block.
pub trait UploadSource: Send + Sync {
    /// # Errors
    /// If the node cannot be reached, or no longer has the upload.
    fn open(&self, node: &str, name: &UploadName) -> io::Result<Box<dyn UploadContents>>;

    /// Lets the node delete an upload that its volume has.
    fn release(&self, node: &str, name: &UploadName);
}

#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("the service has changed {}", .0.join(", "))]
    Conflict(Vec<String>),
    #[error("{0} changed during the upload; stop the program that writes to it")]
    Changed(String),
    #[error("the volume no longer has the earlier version of {0}")]
    Missing(String),
    #[error("a later upload has replaced the service's files; the volume has them in {0}")]
    Replaced(String),
    #[error(transparent)]
    Files(#[from] io::Error),
}

#[derive(Debug)]
pub enum UploadOutcome {
    Unchanged,
    Applied,
    /// The volume keeps the files that it had, and the container can start with those.
    Skipped(UploadError),
}

/// Which upload a volume has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UploadStatus {
    pub id: String,
    /// The ID of the upload that was last skipped, and why.
    pub skipped: Option<(String, String)>,
}

/// What a volume that is rebuilt from a dump keeps of its uploads. Backups store it.
#[derive(Serialize, Deserialize)]
pub struct UploadRecord {
    id: String,
    serial: u32,
    baseline: Manifest,
}

/// A volume that stands for a path of a project. All methods block.
pub struct ProjectDirectory {
    files: VolumeFiles,
    ledger: Ledger,
}

impl ProjectDirectory {
    /// Opens a volume, and waits until no other container's start has it open.
    ///
    /// # Errors
    /// If the volume cannot be read.
    pub fn open(volume: &Path, top: &str) -> io::Result<Self> {
        let files = VolumeFiles::open(volume, top)?;
        Ok(Self { ledger: Ledger::read(&files)?, files })
    }

    #[must_use]
    pub fn status(&self) -> UploadStatus {
        UploadStatus { id: self.ledger.id.clone(), skipped: self.ledger.skipped.clone() }
    }

    /// Returns the volume's baseline, and how the project differs. It changes nothing.
    ///
    /// # Errors
    /// If the volume cannot be read.
    pub fn compare(
        &self,
        project: &Manifest,
        overwrite: &[String],
        is_written: bool,
    ) -> io::Result<(Manifest, Comparison)> {
        let baseline = self.baseline()?;
        let comparison =
            pontoon_uploads::compare(&baseline, project, overwrite, is_written, &self.files)?;
        Ok((baseline, comparison))
    }

    /// The digest of the last upload's manifest, if the volume still has its top. A project with
    /// this digest has nothing to upload.
    ///
    /// # Errors
    /// If the volume cannot be read.
    pub fn baseline_digest(&self) -> io::Result<Option<String>> {
        if self.files.has_top()? { self.ledger.digest(&self.files) } else { Ok(None) }
    }

    /// Records that the files in a new volume are a copy of the project's.
    ///
    /// # Errors
    /// If the volume cannot be written.
    pub fn set_baseline(&mut self, manifest: &Manifest) -> io::Result<()> {
        self.ledger.add_manifest(&self.files, "", manifest)?;
        self.ledger.save(&self.files)
    }

    /// The upload that the volume has now.
    ///
    /// # Errors
    /// If the volume cannot be read.
    pub fn record(&self) -> io::Result<UploadRecord> {
        let Ledger { id, serial, .. } = &self.ledger;
        Ok(UploadRecord { id: id.clone(), serial: *serial, baseline: self.baseline()? })
    }

    /// Gives a rebuilt volume its record, so that an unchanged project causes no conflict.
    ///
    /// # Errors
    /// If the volume cannot be written.
    pub fn restore_record(&mut self, record: UploadRecord) -> io::Result<()> {
        self.ledger.add_manifest(&self.files, &record.id, &record.baseline)?;
        self.ledger.id = record.id;
        self.ledger.serial = record.serial;
        self.ledger.save(&self.files)
    }

    fn baseline(&self) -> io::Result<Manifest> {
        if !self.files.has_top()? {
            return Ok(Manifest::default());
        }
        let manifest = self.ledger.manifest(&self.files, &self.ledger.id)?;
        Ok(manifest.unwrap_or_else(empty_directory))
    }

    /// Brings the volume to the wanted upload, if that overwrites nothing which the service wrote.
    ///
    /// # Errors
    /// If a container must not start, because the volume lacks its files.
    pub fn update(
        &mut self,
        wanted: &VolumeUpload,
        download: &dyn Fn() -> io::Result<Box<dyn UploadContents>>,
    ) -> Result<UploadOutcome, UploadError> {
        adopt::run(&self.files)?;
        commit::finish(&self.files, &mut self.ledger)?;
        let has_files = self.files.has_top()?;
        let is_known = wanted.id.is_empty() || self.ledger.history.contains(&wanted.id);
        let is_outdated = match self.ledger.history.contains(&wanted.id) {
            true => wanted.serial <= self.ledger.serial,
            false => wanted.id.is_empty(),
        };
        if has_files && (wanted.id == self.ledger.id || is_outdated) {
            ledger::expire_replaced(&self.files)?;
            return Ok(UploadOutcome::Unchanged);
        }

        let before = self.ledger.clone();
        if let Err(error) =
            self.prepare(wanted, is_known && (has_files || wanted.id.is_empty()), download)
        {
            self.ledger = before;
            self.ledger.skipped = Some((wanted.id.clone(), error.to_string()));
            // On a full disk this fails, too, and the service should still start.
            drop(ledger::clear_staged(&self.files).and_then(|()| self.ledger.save(&self.files)));
            return if has_files { Ok(UploadOutcome::Skipped(error)) } else { Err(error) };
        }
        commit::finish(&self.files, &mut self.ledger)?;
        Ok(UploadOutcome::Applied)
    }

    /// Stages the new files, and records the change as pending.
    fn prepare(
        &mut self,
        wanted: &VolumeUpload,
        is_known: bool,
        download: &dyn Fn() -> io::Result<Box<dyn UploadContents>>,
    ) -> Result<(), UploadError> {
        // Reverting that upload would leave the service with neither its files nor the project's.
        let later = self.ledger.history.iter().rev().take_while(|id| **id != wanted.id);
        for id in later.filter(|id| is_known && !id.is_empty()) {
            let kept = ledger::replaced(id, &self.files.in_top(""));
            if self.files.metadata(&kept)?.is_some() {
                return Err(UploadError::Replaced(kept));
            }
        }

        let mut contents: Box<dyn UploadContents> =
            if is_known { Box::new(io::empty()) } else { download()? };
        let mut upload = if is_known {
            let manifest = self.ledger.manifest(&self.files, &wanted.id)?;
            Upload { manifest: manifest.unwrap_or_else(empty_directory), ..Upload::default() }
        } else {
            Upload::read_header(&mut contents)?
        };
        self.files.check_space(upload.sizes().map(|(_, size)| size).sum())?;
        if upload.is_for_copy {
            upload.manifest = self.adopt_copy(&upload.manifest)?;
        }
        let Upload { manifest, overwrite, .. } = &upload;
        let baseline = self.baseline()?.without(overwrite);
        self.stage(&baseline, &upload, &mut *contents)?;
        self.files.sync()?;

        // After the download, since another service may have written meanwhile.
        if self.files.has_top()? {
            let conflicts =
                pontoon_uploads::conflicts(&baseline, manifest, overwrite, &self.files)?;
            if !conflicts.is_empty() {
                let paths = conflicts.iter().map(|path| self.files.in_top(path));
                return Err(UploadError::Conflict(paths.collect()));
            }
        }

        let paths = |(path, _): (&String, &Entry)| path.clone();
        self.ledger.add_manifest(&self.files, &wanted.id, manifest)?;
        self.ledger.pending = Some(Pending {
            id: wanted.id.clone(),
            serial: wanted.serial,
            overwritten: overwrite.clone(),
            removed: manifest.removed_since(&baseline).rev().map(paths).collect(),
            written: manifest.changed_since(&baseline).map(paths).collect(),
        });
        self.files.sync()?;
        Ok(self.ledger.save(&self.files)?)
    }

    /// Prepares a preview's copy of a volume, which keeps the parent's data but not its env files.
    /// Returns the manifest that it should get.
    fn adopt_copy(&self, branch: &Manifest) -> io::Result<Manifest> {
        let baseline = self.baseline()?;
        let (mut target, _) = pontoon_uploads::keep_data(&baseline, branch, true, &self.files)?;
        for (path, _) in branch.removed_since(&baseline).filter(|(_, it)| !it.is_directory()) {
            if path.split('/').any(|name| name.starts_with(ENV_FILE) || name.ends_with(ENV_FILE)) {
                self.files.remove_all(&self.files.in_top(path))?;
                target.0.remove(path);
            }
        }
        Ok(target)
    }

    fn stage(
        &self,
        baseline: &Manifest,
        upload: &Upload,
        contents: &mut dyn UploadContents,
    ) -> Result<(), UploadError> {
        ledger::clear_staged(&self.files)?;
        let stage = |path: &str, entry, content: &mut dyn UploadContents| {
            let is_intact = commit::stage(&self.files, path, entry, content)?;
            is_intact.then_some(()).ok_or_else(|| UploadError::Changed(self.files.in_top(path)))
        };
        for (path, entry) in
            upload.manifest.0.iter().filter(|(path, _)| upload.files.contains(*path))
        {
            stage(path, entry, &mut *contents)?;
        }

        let changed = upload.manifest.changed_since(baseline);
        for (path, entry) in changed.filter(|(path, _)| !upload.files.contains(*path)) {
            let Content::File { size: 1.., digest } = &entry.content else {
                stage(path, entry, &mut io::empty())?;
                continue;
            };
            match self.files.open_file(&ledger::earlier_version(digest)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    return Err(UploadError::Missing(self.files.in_top(path)));
                }
                file => stage(path, entry, &mut buffered(file?))?,
            }
        }
        Ok(())
    }

    /// Gives a container's user the uploaded files that it couldn't use otherwise: those without an
    /// owner, and those that only root can read.
    ///
    /// # Errors
    /// If the volume cannot be written.
    pub fn give_to(&mut self, user: FileOwner) -> io::Result<()> {
        if user.uid == 0 || !std::mem::take(&mut self.ledger.has_unowned_files) {
            return Ok(());
        }
        for (path, entry) in &self.baseline()?.0 {
            if commit::is_unowned(entry) {
                self.files.take_from_root(path, user)?;
            }
        }
        self.ledger.save(&self.files)
    }
}

/// What Compose creates for a missing path.
fn empty_directory() -> Manifest {
    let entry = Entry { content: Content::Directory, mode: 0o755, owner: None, modified: 0 };
    Manifest([(String::new(), entry)].into())
}
