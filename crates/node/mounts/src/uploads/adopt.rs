//! Gives a volume the layout of a project volume after a restore from the user's own archive,
//! whose files are at the volume's root.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

use pontoon_tree::path_of;

use super::files::VolumeFiles;
use super::ledger::{self, LEDGER_DIRECTORY, Ledger};

/// Besides our own directory, what file systems and the archives of macOS add.
fn is_metadata(name: &str) -> bool {
    [LEDGER_DIRECTORY, "lost+found", ".DS_Store"].contains(&name) || name.starts_with("._")
}

/// Moves the files of a volume without a ledger into its top. The next call completes a move that
/// a crash has interrupted.
pub(super) fn run(files: &VolumeFiles) -> io::Result<()> {
    if Ledger::exists(files)? {
        return Ok(());
    }
    let top = files.in_top("");
    let gathered = ledger::adopted();
    let root = files.open_directory(".")?;
    let names = fs::read_dir(path_of(&root))?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| !is_metadata(&name.to_string_lossy()));

    let is_file = files.metadata(&top)?.is_some_and(|top| !top.is_dir());
    let is_plain = !is_file && names.iter().any(|name| *name != *top);
    if is_plain || files.metadata(&gathered)?.is_some() {
        fs::create_dir_all(files.make_place(&gathered)?)?;
        let directory = files.open_directory(&gathered)?;
        for name in names {
            rustix::fs::renameat(&root, &name, &directory, &name)?;
        }
        let root = root.metadata()?;
        fchown(&directory, Some(root.uid()), Some(root.gid()))?;
        directory.set_permissions(Permissions::from_mode(root.mode()))?;
        files.rename(&gathered, &top)?;
        files.sync()?;
    }
    Ledger::default().save(files)
}
