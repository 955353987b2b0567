//! Moves the files of a volume that ends with its task into a volume that stays.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use crate::fill::{fill, find_new};

/// Where an ended container has left the files of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeftFiles {
    /// A directory of the node.
    Directory(PathBuf),
    /// The container's root filesystem, and the path in it.
    InRoot(PathBuf, String),
}

impl LeftFiles {
    /// Durably copies the files into the directory `target`, unless that has files already. An
    /// interrupted copy is continued.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub async fn copy_to(self, target: PathBuf) -> io::Result<()> {
        let (root, path) = match self {
            Self::Directory(directory) => (directory, "/".to_owned()),
            Self::InRoot(root, path) => (root, path),
        };
        fill(find_new(vec![(target.clone(), path)]).await?, root).await?;
        sync(target).await
    }

    /// Like [`Self::copy_to`], but needs neither time nor room if a directory can replace `target`.
    /// So `target` must have no quota.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub async fn move_to(self, target: PathBuf) -> io::Result<()> {
        if let Self::Directory(directory) = &self {
            let (from, to) = (directory.clone(), target.clone());
            // The kernel replaces only an empty directory.
            if pontoon_blocking::spawn(move || fs::rename(from, to)).await?.is_ok() {
                return sync(target).await;
            }
        }
        self.copy_to(target).await
    }
}

async fn sync(directory: PathBuf) -> io::Result<()> {
    let directory = File::open(directory)?;
    Ok(pontoon_blocking::spawn(move || rustix::fs::syncfs(directory)).await??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_empty_volume_gets_the_files() {
        for (is_in_root, is_empty) in [(false, true), (true, true), (false, false), (true, false)] {
            let dir = tempfile::tempdir().unwrap();
            let [source, target] = ["data", "volume"].map(|name| dir.path().join(name));
            fs::create_dir(&source).unwrap();
            fs::create_dir(&target).unwrap();
            fs::write(source.join("row"), "left").unwrap();
            if !is_empty {
                fs::write(target.join("row"), "own").unwrap();
            }

            let files = match is_in_root {
                true => LeftFiles::InRoot(dir.path().to_owned(), "/data".to_owned()),
                false => LeftFiles::Directory(source),
            };
            files.move_to(target.clone()).await.unwrap();
            let row = fs::read_to_string(target.join("row")).unwrap();
            assert_eq!(row, if is_empty { "left" } else { "own" });
        }
    }
}
