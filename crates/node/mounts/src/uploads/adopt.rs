//! Gives a volume the layout of a project volume after a restore from the user's own archive,
//! whose files are at the volume's root.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

use super::files::VolumeFiles;
use super::ledger::{self, LEDGER_DIRECTORY, Ledger};

/// Moves the files of a volume without a ledger into its top. The next call completes a move that
/// a crash has interrupted.
pub(super) fn run(files: &VolumeFiles) -> io::Result<()> {
    if Ledger::exists(files)? {
        return Ok(());
    }
    let top = files.in_top("");
    let gathered = ledger::adopted();
    let mut names = files.names(".")?;
    names.retain(|name| name != LEDGER_DIRECTORY && name != "lost+found");

    if names.iter().any(|name| *name != top) || files.metadata(&gathered)?.is_some() {
        for name in names {
            files.rename(&name, &format!("{gathered}/{name}"))?;
        }
        let root = files.open_directory(".")?.metadata()?;
        let directory = files.open_directory(&gathered)?;
        fchown(&directory, Some(root.uid()), Some(root.gid()))?;
        directory.set_permissions(Permissions::from_mode(root.mode()))?;
        files.rename(&gathered, &top)?;
        files.sync()?;
    }
    Ledger::default().save(files)
}
