//! The installed files and their locations, which depend on the prefix and on whether a Debian
//! package installed them.
//!
//! Below the prefix, `lib/pontoon` has other versions of the binary. `former` is the one that an
//! upgrade is replacing, for an automatic rollback. When the upgrade has succeeded, it becomes
//! `previous`, to which the user can return with `pontoon upgrade --rollback`. With two files, a
//! failed upgrade does not cost the user the version in `previous`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use clap::CommandFactory;
use clap_complete::Shell;
use pontoon_files::LockedFile;

use super::disk::{copy_binary, is_same, read, remove_dir, remove_file, replace};
use super::settings::EnvironmentFile;
use super::{below, manual, units};
use crate::cli::Cli;
use crate::output::note;

/// The default prefix.
pub(super) const DEFAULT_PREFIX: &str = "/usr/local";
/// The executable of this process, even if the file was removed.
pub(super) const OWN_BINARY: &str = "/proc/self/exe";

/// The directory of packages' units.
const PACKAGE_UNITS: &str = "/usr/lib/systemd/system";
/// The directory of the administrator's units.
const LOCAL_UNITS: &str = "/etc/systemd/system";

/// The locations of an installation's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    root: PathBuf,
    prefix: PathBuf,
}

impl Layout {
    pub(crate) fn new(root: &Path, prefix: &Path) -> Self {
        Self { root: root.to_owned(), prefix: prefix.to_owned() }
    }

    /// Finds the existing installation by its unit, which starts `PREFIX/bin/pontoon`.
    ///
    /// # Errors
    /// When the unit cannot be read.
    pub(crate) fn installed(root: &Path) -> anyhow::Result<Option<Self>> {
        let Some(unit) = effective_unit(root)? else { return Ok(None) };
        // The unit may have been written by hand, and start a binary anywhere, even in /usr/bin
        // without a package. Then the files are installed below the default prefix.
        let is_packaged = below(root, &Path::new(PACKAGE_UNITS).join(units::DAEMON)).exists();
        let is_usable = |prefix: &&Path| match prefix.to_str() {
            Some("/") => false,
            Some("/usr") => is_packaged,
            _ => true,
        };
        let binary = units::binary(&unit).filter(|binary| binary.ends_with("bin/pontoon"));
        let prefix = binary.and_then(|binary| binary.parent()?.parent()).filter(is_usable);
        Ok(Some(Self::new(root, prefix.unwrap_or(Path::new(DEFAULT_PREFIX)))))
    }

    /// Whether the files belong to a package.
    pub(crate) fn is_packaged(&self) -> bool {
        self.prefix == Path::new("/usr")
    }

    /// The installation's prefix.
    pub(crate) fn prefix(&self) -> &Path {
        &self.prefix
    }

    /// The path of the binary, as in the units that `pontoon install` writes.
    pub(crate) fn binary(&self) -> PathBuf {
        self.prefix.join("bin/pontoon")
    }

    /// The binary that the effective unit starts, which may have been written by hand.
    ///
    /// # Errors
    /// When the unit cannot be read.
    pub(crate) fn current_binary(&self) -> anyhow::Result<PathBuf> {
        // Without a unit, it is where `pontoon install` puts it.
        let unit = effective_unit(&self.root)?.unwrap_or_default();
        Ok(self.path(units::binary(&unit).unwrap_or(&self.binary())))
    }

    /// The directory of other versions of the binary.
    pub(crate) fn versions_dir(&self) -> PathBuf {
        self.path(&self.prefix.join("lib/pontoon"))
    }

    /// The binary to which `pontoon upgrade --rollback` returns.
    pub(crate) fn rollback_binary(&self) -> PathBuf {
        self.versions_dir().join("previous")
    }

    /// The binary that an upgrade is replacing, as long as the upgrade is not finished.
    pub(crate) fn replaced_binary(&self) -> PathBuf {
        self.versions_dir().join("former")
    }

    /// Finishes an upgrade, perhaps an interrupted one: the replaced binary becomes the one for a
    /// rollback. If it still is the `current` one, it was not replaced, and the copy is removed.
    ///
    /// # Errors
    /// When it cannot be moved.
    pub(crate) fn finish_upgrade(&self, current: &Path) -> anyhow::Result<()> {
        let replaced = self.replaced_binary();
        if !replaced.exists() {
            // Write nothing: the file system may be read-only.
            return Ok(());
        }
        match is_same(&replaced, current) {
            true => remove_file(&replaced),
            false => Ok(fs::rename(replaced, self.rollback_binary())?),
        }
    }

    /// Keeps the current binary for a rollback, unless the next one is identical. Returns whether
    /// it did.
    ///
    /// # Errors
    /// When it cannot be copied.
    pub(crate) fn keep_for_rollback(&self, current: &Path, next: &Path) -> anyhow::Result<bool> {
        let differs = current.exists() && !is_same(current, next);
        if differs {
            copy_binary(current, &self.rollback_binary())?;
        }
        Ok(differs)
    }

    /// Locks this server's installation until the returned file is closed.
    ///
    /// # Errors
    /// When another command holds the lock, or the directory of units cannot be opened.
    pub(crate) fn lock(&self) -> anyhow::Result<LockedFile> {
        let dir = self.path(Path::new(LOCAL_UNITS));
        let lock = || {
            fs::create_dir_all(&dir)?;
            Ok::<_, io::Error>(LockedFile::try_lock(File::open(&dir)?)?)
        };
        lock().map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                anyhow!(
                    "another `pontoon install`, `upgrade` or `uninstall` is running; try again when it is done"
                )
            }
            _ => anyhow::Error::new(error).context(format!("lock {}", dir.display())),
        })
    }

    /// The file with the daemon's options.
    pub(super) fn settings(&self) -> PathBuf {
        self.path(Path::new(units::SETTINGS))
    }

    /// The path of a unit.
    pub(super) fn unit(&self, name: &str) -> PathBuf {
        let dir = if self.is_packaged() { PACKAGE_UNITS } else { LOCAL_UNITS };
        self.path(&Path::new(dir).join(name))
    }

    /// Resolves a path in the installation's root directory.
    pub(crate) fn path(&self, path: &Path) -> PathBuf {
        below(&self.root, path)
    }

    /// All generated files with their content. The daemon's unit is the last one, because it
    /// identifies an installation: it is written last and removed last.
    fn generated_files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let binary = self.binary();
        let share = |path: &str| self.path(&self.prefix.join("share").join(path));
        // Debian's zsh has another directory for packages.
        let zsh = if self.is_packaged() { "zsh/vendor-completions" } else { "zsh/site-functions" };
        vec![
            (share("man/man1/pontoon.1"), manual::page(Cli::command()).into_bytes()),
            (share("bash-completion/completions/pontoon"), completion(Shell::Bash)),
            (share(&format!("{zsh}/_pontoon")), completion(Shell::Zsh)),
            (share("fish/vendor_completions.d/pontoon.fish"), completion(Shell::Fish)),
            (self.unit(units::PODS), units::pods(&binary).into_bytes()),
            (self.unit(units::DAEMON), units::daemon(&binary).into_bytes()),
        ]
    }

    /// Removes all files of this installation.
    ///
    /// # Errors
    /// When a file cannot be removed. The removal can be repeated.
    pub(super) fn remove(&self) -> anyhow::Result<()> {
        self.remove_unless_in(&[])
    }

    /// Removes the files of this installation that the `new` one does not use, too.
    ///
    /// # Errors
    /// When a file cannot be removed. The removal can be repeated.
    pub(super) fn remove_except_for(&self, new: &Self) -> anyhow::Result<()> {
        self.remove_unless_in(&new.all_paths())
    }

    /// Removes the files of this installation except for `kept`.
    fn remove_unless_in(&self, kept: &[PathBuf]) -> anyhow::Result<()> {
        let versions_dir = self.versions_dir();
        remove_dir(&versions_dir)?;
        let paths: Vec<PathBuf> =
            self.all_paths().into_iter().filter(|path| !kept.contains(path)).collect();
        paths.iter().try_for_each(|path| remove_file(path))?;
        // Also remove the directories of a prefix such as /opt/pontoon.
        let name = self.prefix.file_name().and_then(OsStr::to_str).unwrap_or_default();
        if name.contains("pontoon") {
            let prefix_dir = self.path(&self.prefix);
            for path in paths.iter().chain([&versions_dir]) {
                let mut dirs =
                    path.ancestors().skip(1).take_while(|dir| dir.starts_with(&prefix_dir));
                // Directories that are not empty stay.
                while dirs.next().is_some_and(|dir| fs::remove_dir(dir).is_ok()) {}
            }
        }
        Ok(())
    }

    /// All paths that `write_all` writes, except for the options.
    fn all_paths(&self) -> Vec<PathBuf> {
        let generated_files = self.generated_files().into_iter().map(|(path, _)| path);
        [self.path(&self.binary())].into_iter().chain(generated_files).collect()
    }
}

/// Whether this is the text of a masked unit. Such a unit is a link to /dev/null, which reads as an
/// empty text.
fn is_masked(unit: &str) -> bool {
    unit.is_empty()
}

/// The text of the effective daemon unit, if there is one. Masked units are ignored.
fn effective_unit(root: &Path) -> anyhow::Result<Option<String>> {
    for dir in [LOCAL_UNITS, PACKAGE_UNITS] {
        let text = read(&below(root, &Path::new(dir).join(units::DAEMON)))?;
        if let Some(text) = text.filter(|text| !is_masked(text)) {
            return Ok(Some(text));
        }
    }
    Ok(None)
}

/// Writes all files. If interrupted, it can be repeated.
///
/// # Errors
/// When a unit is masked, or a file cannot be written.
pub(super) fn write_all(layout: &Layout, settings: &EnvironmentFile) -> anyhow::Result<()> {
    for name in [units::DAEMON, units::PODS] {
        if read(&layout.unit(name))?.is_some_and(|text| is_masked(&text)) {
            bail!("{name} is masked, so it cannot be started: run `systemctl unmask {name}` first");
        }
    }
    copy_binary(Path::new(OWN_BINARY), &layout.path(&layout.binary()))?;
    back_up_unit(&layout.unit(units::DAEMON))?;
    settings.write(layout)?;
    for (path, text) in layout.generated_files() {
        // Do not write unchanged files: the file system may be read-only.
        if fs::read(&path).ok().as_ref() != Some(&text) {
            replace(&path, 0o644, &mut text.as_slice())?;
        }
    }
    Ok(())
}

/// Backs up a unit that was written by hand, because only its options are migrated.
fn back_up_unit(path: &Path) -> anyhow::Result<()> {
    match read(path)?.filter(|text| !text.starts_with(units::MARK)) {
        Some(text) => {
            let backup = path.with_extension("service.old");
            replace(&backup, 0o644, &mut text.as_bytes())?;
            note(&format!("Your customized {} was saved as {}.", units::DAEMON, backup.display()));
            Ok(())
        }
        None => Ok(()),
    }
}

/// The completion script for a shell.
fn completion(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "pontoon", &mut script);
    script
}
