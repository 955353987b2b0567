//! Whether the file systems of the volumes can clone files. Without that, a backup reads all files
//! that have changed while their application is paused.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use pontoon_model::names::DOCKER_VOLUMES_DIRECTORY;
use rustix::fs::{Mode, OFlags, ioctl_ficlone};
use rustix::io::Errno;

use super::{Finding, Verdict};

/// A finding for each file system that has volumes, or will have them.
pub(super) fn examine(data_dir: &Path) -> Vec<Finding> {
    let mut devices = BTreeSet::new();
    let examine = |name: &str| {
        let directory = data_dir.join(name);
        let existing = directory.ancestors().find(|path| path.exists())?;
        let is_new = devices.insert(existing.metadata().ok()?.dev());
        is_new.then(|| finding(&directory, can_clone(existing)))
    };
    ["volumes", DOCKER_VOLUMES_DIRECTORY].into_iter().filter_map(examine).collect()
}

/// Tries it with files that have no names. The type does not tell: an older XFS has no reflinks.
fn can_clone(directory: &Path) -> Result<bool, Errno> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let create = || rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR);
    match ioctl_ficlone(create()?, create()?) {
        Err(Errno::OPNOTSUPP | Errno::NOTTY | Errno::INVAL) => Ok(false),
        result => result.map(|()| true),
    }
}

fn finding(directory: &Path, can_clone: Result<bool, Errno>) -> Finding {
    let directory = directory.display();
    let (result, detail) = match can_clone {
        Ok(true) => {
            (Verdict::Ok, format!("{directory} has them, so backups need only a short pause"))
        }
        Ok(false) => (
            Verdict::Warning,
            format!(
                "{directory} has none, so a backup's pause grows with the files that change: put \
                 the data directory on XFS or Btrfs, or save databases with pontoon.io/backup-dump"
            ),
        ),
        Err(error) => (Verdict::Skipped, format!("cannot try them for {directory}: {error}")),
    };
    Finding::new("reflinks", result, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_reflinks_gets_one_warning_and_no_files() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let findings = examine(&memory.path().join("not/yet"));

        assert!(matches!(&findings[..], [only] if only.result == Verdict::Warning), "{findings:?}");
        assert_eq!(memory.path().read_dir().unwrap().count(), 0);
    }
}
