//! Releases that opened Docker's socket to the group `docker`, and Consul's API to other hosts
//! without ACLs, wrote no [exceptions](crate::access_exceptions). A node that ran one gets both.

use std::path::Path;
use std::{fs, io};

use pontoon_files::sync_dir;

use super::{Migration, last_binary};
use crate::access_exceptions::{DIRECTORY, DOCKER_GROUP, OPEN_CONSUL_API};

pub(super) const MIGRATION: Migration = Migration { action: "create the access exceptions", run };

fn run(data_dir: &Path) -> io::Result<()> {
    let directory = data_dir.join(DIRECTORY);
    if directory.try_exists()? {
        return Ok(());
    }

    let unfinished = directory.with_extension("partial");
    fs::create_dir_all(&unfinished)?;
    if last_binary::was_older(data_dir) {
        for exception in [DOCKER_GROUP, OPEN_CONSUL_API] {
            fs::write(unfinished.join(exception), "")?;
        }
        sync_dir(&unfinished)?;
    }
    fs::rename(&unfinished, &directory)?;
    sync_dir(data_dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access_exceptions::file;

    fn exceptions_at_start(data_dir: &Path) -> [bool; 2] {
        run(data_dir).unwrap();
        [DOCKER_GROUP, OPEN_CONSUL_API].map(|exception| file(data_dir, exception).exists())
    }

    fn run_older_release(data_dir: &Path) {
        fs::create_dir(data_dir.join("images")).unwrap();
        fs::write(data_dir.join(last_binary::FILE), "{}").unwrap();
    }

    #[test]
    fn only_an_upgraded_node_gets_exceptions_and_only_once() {
        let new = tempfile::tempdir().unwrap();
        assert_eq!(exceptions_at_start(new.path()), [false, false]);

        let upgraded = tempfile::tempdir().unwrap();
        run_older_release(upgraded.path());
        assert_eq!(exceptions_at_start(upgraded.path()), [true, true]);
        fs::remove_file(file(upgraded.path(), DOCKER_GROUP)).unwrap();
        assert_eq!(exceptions_at_start(upgraded.path()), [false, true]);
    }
}
