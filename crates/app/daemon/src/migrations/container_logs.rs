//! Moves the logs that `docker run` containers wrote up to version 0.3. They become rotated files
//! of the container's log in Docker's root directory, whose reader knows both line formats.

use std::path::{Path, PathBuf};
use std::{fs, io};

use pontoon_agent::ContainerDirectory;
use pontoon_model::names::DOCKER_CONTAINERS_DIRECTORY;

use super::Migration;

pub(super) const MIGRATION: Migration = Migration { action: "move the logs of containers", run };

/// The old directory, in that of the container.
const OLD_DIRECTORY: &str = "log";
/// The newest file there. Rotated files are `0.log.1` and so on, and the highest is the oldest.
const OLD_FILE: &str = "0.log";

fn run(data_dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(data_dir.join(DOCKER_CONTAINERS_DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let id = entry?.file_name();
        let Some(container) = ContainerDirectory::new(data_dir, &id.to_string_lossy()) else {
            continue;
        };
        let old = container.path().join(OLD_DIRECTORY);
        if old.is_dir() {
            move_log(&old, &container.log())?;
        }
    }
    Ok(())
}

/// Moves the oldest file first, so that a later call continues in the right order.
fn move_log(old: &Path, log: &Path) -> io::Result<()> {
    let mut files: Vec<(u16, PathBuf)> = Vec::new();
    for entry in fs::read_dir(old)? {
        let entry = entry?;
        let number = match entry.file_name().to_str().and_then(|name| name.strip_prefix(OLD_FILE)) {
            Some("") => Some(0),
            suffix => suffix.and_then(|suffix| suffix.strip_prefix('.')?.parse().ok()),
        };
        files.extend(number.map(|number| (number, entry.path())));
    }
    files.sort();

    fs::create_dir_all(log.parent().expect("a log is in a directory"))?;
    // This file is from before a rollback to 0.3, and so older than the others.
    if log.exists() {
        add_rotated(log, log)?;
    }
    files.iter().rev().try_for_each(|(_, file)| add_rotated(log, file))?;
    fs::remove_dir_all(old)
}

/// Makes `file` the newest rotated file of `log`, and overwrites no other one.
fn add_rotated(log: &Path, file: &Path) -> io::Result<()> {
    let rotated = |number: usize| log.with_added_extension(number.to_string());
    let count = (1..usize::MAX).take_while(|number| rotated(*number).exists()).count();
    for number in (1..=count).rev() {
        fs::rename(rotated(number), rotated(number + 1))?;
    }
    fs::rename(file, rotated(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_keep_their_order_wherever_the_last_run_stopped() {
        // The files in the old directory, and the suffixes of those in the new one.
        type Files = &'static [(&'static str, &'static str)];
        let states: [(Files, Files); 5] = [
            (&[("0.log.2", "one"), ("0.log.1", "two"), ("0.log", "three")], &[]),
            (&[("0.log.1", "two"), ("0.log", "three")], &[("", "one")]),
            (&[("0.log", "three")], &[(".2", "one"), (".1", "two")]),
            (&[("0.log", "three")], &[(".3", "one"), (".1", "two")]),
            (&[], &[(".3", "one"), (".2", "two"), (".1", "three")]),
        ];
        for (old_files, new_files) in states {
            let dir = tempfile::tempdir().unwrap();
            let container = ContainerDirectory::new(dir.path(), &"0a".repeat(32)).unwrap();
            let old = container.path().join(OLD_DIRECTORY);
            let new = |suffix: &str| format!("{}{suffix}", container.log().display());
            fs::create_dir_all(&old).unwrap();
            for (name, text) in old_files {
                fs::write(old.join(name), text).unwrap();
            }
            for (suffix, text) in new_files {
                fs::create_dir_all(container.log().parent().unwrap()).unwrap();
                fs::write(new(suffix), text).unwrap();
            }

            for _ in 0..2 {
                (MIGRATION.run)(dir.path()).unwrap();
                let texts = [".3", ".2", ".1"].map(|end| fs::read_to_string(new(end)).unwrap());
                assert_eq!(texts, ["one", "two", "three"], "{old_files:?} {new_files:?}");
                assert!(!old.exists());
            }
        }
    }
}
