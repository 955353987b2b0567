//! The installed files and their locations, which depend on the prefix, on the service manager and
//! on whether a Debian package installed them.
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
use pontoon_client::completion::{self, Shell};
use pontoon_client::service_manager::ServiceManager;
use pontoon_files::LockedFile;
use rustix::fs::Access;
use rustix::io::Errno;

use super::disk::{DECLARE_SERVICE, copy_binary, is_same, read, remove_dir, remove_file, replace};
use super::settings::EnvironmentFile;
use super::{below, init_script, manual, units};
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
    manager: ServiceManager,
}

impl Layout {
    pub(crate) fn new(root: &Path, prefix: &Path) -> Self {
        Self { root: root.to_owned(), prefix: prefix.to_owned(), manager: ServiceManager::of(root) }
    }

    /// Finds the existing installation by its unit or init script, which starts `PREFIX/bin/pontoon`.
    ///
    /// # Errors
    /// When the unit cannot be read.
    pub(crate) fn installed(root: &Path) -> anyhow::Result<Option<Self>> {
        let Some(binary) = service_binary(root)? else { return Ok(None) };
        // The unit may have been written by hand, and start a binary anywhere, even in /usr/bin
        // without a package. Then the files are installed below the default prefix.
        let is_packaged = below(root, &Path::new(PACKAGE_UNITS).join(units::DAEMON)).exists();
        let is_usable = |prefix: &&Path| match prefix.to_str() {
            Some("/") => false,
            Some("/usr") => is_packaged,
            _ => true,
        };
        let binary = Some(binary.as_path()).filter(|binary| binary.ends_with("bin/pontoon"));
        let prefix = binary.and_then(|binary| binary.parent()?.parent()).filter(is_usable);
        Ok(Some(Self::new(root, prefix.unwrap_or(Path::new(DEFAULT_PREFIX)))))
    }

    /// Whether the files belong to a package.
    pub(crate) fn is_packaged(&self) -> bool {
        self.prefix == Path::new("/usr")
    }

    /// The service manager for which the files are.
    pub(super) fn manager(&self) -> ServiceManager {
        self.manager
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
        let binary = service_binary(&self.root)?.filter(|binary| binary != Path::new(""));
        Ok(self.path(&binary.unwrap_or_else(|| self.binary())))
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
        let dir = self.service_dir();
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

    /// The directory of the administrator's services.
    fn service_dir(&self) -> PathBuf {
        self.path(Path::new(match self.manager {
            ServiceManager::Systemd => LOCAL_UNITS,
            ServiceManager::OpenRc => init_script::DIRECTORY,
        }))
    }

    /// The path of the OpenRC script.
    fn init_script(&self) -> PathBuf {
        self.path(&Path::new(init_script::DIRECTORY).join(init_script::NAME))
    }

    /// The path of the OpenRC script if the user wrote it. Such a script is never replaced or
    /// removed, because its options can't be migrated.
    ///
    /// # Errors
    /// When the script cannot be read.
    pub(super) fn custom_init_script(&self) -> anyhow::Result<Option<PathBuf>> {
        if self.manager != ServiceManager::OpenRc {
            return Ok(None);
        }
        let script = read(&self.init_script())?;
        Ok(script.filter(|text| !init_script::is_generated(text)).map(|_| self.init_script()))
    }

    /// Writes the OpenRC script, if this system needs it.
    ///
    /// # Errors
    /// When it cannot be written.
    pub(super) fn write_init_script(&self) -> anyhow::Result<()> {
        if self.manager != ServiceManager::OpenRc || self.custom_init_script()?.is_some() {
            return Ok(());
        }
        write_if_changed(&self.init_script(), 0o755, init_script::text(&self.binary()).as_bytes())
    }

    /// Removes the OpenRC script, if `pontoon install` wrote it.
    ///
    /// # Errors
    /// When it cannot be removed.
    pub(super) fn remove_init_script(&self) -> anyhow::Result<()> {
        if self.manager != ServiceManager::OpenRc || self.custom_init_script()?.is_some() {
            return Ok(());
        }
        remove_file(&self.init_script())
    }

    /// Resolves a path in the installation's root directory.
    pub(crate) fn path(&self, path: &Path) -> PathBuf {
        below(&self.root, path)
    }

    /// The manual page and the completion scripts, with their content.
    fn shared_files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let share = |path: &str| self.path(&self.prefix.join("share").join(path));
        // Debian's zsh has another directory for packages.
        let zsh = if self.is_packaged() { "zsh/vendor-completions" } else { "zsh/site-functions" };
        vec![
            (share("man/man1/pontoon.1"), manual::page(Cli::command()).into_bytes()),
            (share("bash-completion/completions/pontoon"), completion::script(Shell::Bash)),
            (share(&format!("{zsh}/_pontoon")), completion::script(Shell::Zsh)),
            (share("fish/vendor_completions.d/pontoon.fish"), completion::script(Shell::Fish)),
        ]
    }

    /// The systemd units with their content. The daemon's unit is the last one, because it
    /// identifies an installation: it is written last and removed last.
    fn units(&self) -> [(PathBuf, Vec<u8>); 2] {
        let binary = self.binary();
        [
            (self.unit(units::PODS), units::pods(&binary).into_bytes()),
            (self.unit(units::DAEMON), units::daemon(&binary).into_bytes()),
        ]
    }

    /// Removes all files of this installation.
    ///
    /// # Errors
    /// When a file cannot be removed. The removal can be repeated.
    pub(super) fn remove(&self) -> anyhow::Result<()> {
        self.remove_unless_in(&[])?;
        self.remove_init_script()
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

    /// All paths that `write_all` writes, except for the options and the OpenRC script. Older
    /// versions wrote the units on every system.
    fn all_paths(&self) -> Vec<PathBuf> {
        let generated_files =
            self.shared_files().into_iter().chain(self.units()).map(|(path, _)| path);
        [self.path(&self.binary())].into_iter().chain(generated_files).collect()
    }
}

/// Whether this is the text of a masked unit. Such a unit is a link to /dev/null, which reads as an
/// empty text.
fn is_masked(unit: &str) -> bool {
    unit.is_empty()
}

/// The binary that the installed service starts. The path is empty if a unit doesn't name one.
fn service_binary(root: &Path) -> anyhow::Result<Option<PathBuf>> {
    if ServiceManager::of(root) == ServiceManager::OpenRc {
        let path = below(root, &Path::new(init_script::DIRECTORY).join(init_script::NAME));
        let script = read(&path)?.unwrap_or_default();
        if let Some(binary) = init_script::binary(&script) {
            return Ok(Some(binary.to_owned()));
        }
    }
    let unit = effective_unit(root)?;
    Ok(unit.map(|unit| units::binary(&unit).map(Path::to_owned).unwrap_or_default()))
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
    check_service_dir(layout)?;
    copy_binary(Path::new(OWN_BINARY), &layout.path(&layout.binary()))?;
    back_up_unit(&layout.unit(units::DAEMON))?;
    settings.write(layout)?;
    // Next to a custom init script, the units are what identifies the installation.
    let has_units =
        layout.manager == ServiceManager::Systemd || layout.custom_init_script()?.is_some();
    let units = layout.units().into_iter().filter(|_| has_units);
    for (path, text) in layout.shared_files().into_iter().chain(units) {
        write_if_changed(&path, 0o644, &text)?;
    }
    layout.write_init_script()
}

/// Does not write an unchanged file: the file system may be read-only.
fn write_if_changed(path: &Path, mode: u32, mut content: &[u8]) -> anyhow::Result<()> {
    if fs::read(path).is_ok_and(|present| present == content) {
        return Ok(());
    }
    replace(path, mode, &mut content)
}

/// Fails before anything is written if a new service can't be added, as on NixOS.
fn check_service_dir(layout: &Layout) -> anyhow::Result<()> {
    let dir = layout.service_dir();
    let is_read_only = rustix::fs::access(&dir, Access::WRITE_OK) == Err(Errno::ROFS);
    if is_read_only && !layout.is_packaged() && service_binary(&layout.root)?.is_none() {
        bail!("cannot add the service, because {} is read-only: {DECLARE_SERVICE}", dir.display());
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
