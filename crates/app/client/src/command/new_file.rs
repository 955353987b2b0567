//! Files that appear under their names only when they are complete.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};

/// A new file that only its owner can read. Until [`Self::finish`] its name ends with `.partial`;
/// without that call it is removed.
pub struct NewFile {
    pub file: File,
    /// Where it is until it is complete.
    pub partial: PathBuf,
    path: PathBuf,
    is_finished: bool,
}

impl NewFile {
    /// Creates the file. One from an interrupted command is overwritten.
    ///
    /// # Errors
    /// When there is a file or directory of this name, or another command is writing it.
    pub fn create(path: &Path) -> anyhow::Result<Self> {
        if path.is_dir() {
            bail!("{} is a directory; specify a file name", path.display());
        }
        refuse_to_overwrite(path)?;
        let mut name = path.file_name().context("specify a file name")?.to_owned();
        name.push(".partial");
        let partial = path.with_file_name(name);
        let action = || format!("write {}", partial.display());
        let mut options = File::options();
        options.write(true).create(true).truncate(false);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.open(&partial).with_context(action)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                bail!(
                    "another command is writing {}; wait for it to finish, or choose another name",
                    partial.display()
                );
            }
            Err(TryLockError::Error(error)) => return Err(error).with_context(action),
        }
        file.set_len(0).with_context(action)?;
        Ok(Self { file, partial, path: path.to_owned(), is_finished: false })
    }

    /// Gives the file its name. Durable when this returns.
    ///
    /// # Errors
    /// When another file has the name by now, or the disk fails.
    pub fn finish(mut self) -> anyhow::Result<()> {
        let action = || format!("write {}", self.path.display());
        self.file.sync_all().with_context(action)?;
        rename_new(&self.partial, &self.path)?;
        // Windows cannot open a directory as a file.
        if cfg!(unix) {
            let parent = self.path.parent().filter(|p| !p.as_os_str().is_empty());
            let parent = File::open(parent.unwrap_or(Path::new(".")));
            parent.and_then(|dir| dir.sync_all()).with_context(action)?;
        }
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_finished {
            fs::remove_file(&self.partial).ok();
        }
        // Closing is not enough: a child process shares the lock between `fork` and `exec`.
        self.file.unlock().ok();
    }
}

/// Fails if the target exists.
fn refuse_to_overwrite(file: &Path) -> anyhow::Result<()> {
    if file.symlink_metadata().is_ok() { Err(exists_error(file)) } else { Ok(()) }
}

/// The error for a target that exists.
fn exists_error(file: &Path) -> anyhow::Error {
    anyhow!("{} exists; choose another name, or remove it first", file.display())
}

/// Renames a file without overwriting another one.
fn rename_new(partial: &Path, file: &Path) -> anyhow::Result<()> {
    let action = || format!("rename {} to {}", partial.display(), file.display());

    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        use rustix::io::Errno;

        match renameat_with(CWD, partial, CWD, file, RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => return Err(exists_error(file)),
            // Some network file systems do not support this.
            Err(Errno::INVAL | Errno::NOSYS) => {}
            renamed => return renamed.map_err(std::io::Error::from).with_context(action),
        }
    }

    refuse_to_overwrite(file)?;
    fs::rename(partial, file).with_context(action)
}
