//! The directories of a model node's volumes. They are real directories, so that the production
//! code for named volumes can rename, link and remove them. Each has one file, which says where in
//! memory its [`Content`] is.

use std::fs;
use std::path::{Path, PathBuf};

use pontoon_mounts::NamedVolumes;

use crate::disk::Content;
use crate::system::random;

const INDEX_FILE: &str = "index";

/// Paths are those that the node sees, such as `/volumes/VOLUME/data`.
pub(crate) struct Directories {
    /// It differs between runs, so it must not get into the store or the trace.
    root: PathBuf,
    contents: Vec<Content>,
    empty: Content,
}

impl Default for Directories {
    fn default() -> Self {
        let root = std::env::current_dir().unwrap().join(format!("disk-{}", random()));
        fs::create_dir(&root).unwrap();
        Self { root, contents: Vec::new(), empty: Content::default() }
    }
}

impl Directories {
    pub(crate) fn named(&self) -> NamedVolumes {
        NamedVolumes::new(&self.root)
    }

    /// The node's path for a real one.
    pub(crate) fn node_path(&self, real: &Path) -> String {
        format!("/{}", real.strip_prefix(&self.root).unwrap().display())
    }

    fn real_path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Follows the link from a record's path to the directory of its named volume.
    pub(crate) fn resolve(&self, path: &str) -> String {
        let target = fs::read_link(self.real_path(path));
        target.map_or_else(|_| path.to_owned(), |target| self.node_path(&target))
    }

    pub(crate) fn is_link(&self, path: &str) -> bool {
        self.real_path(path).is_symlink()
    }

    fn index(&self, path: &str) -> Option<usize> {
        fs::read_to_string(self.real_path(path).join(INDEX_FILE)).ok()?.parse().ok()
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Content> {
        match self.index(path) {
            Some(index) => Some(&self.contents[index]),
            None => self.real_path(path).is_dir().then_some(&self.empty),
        }
    }

    /// The directory isn't empty afterwards.
    pub(crate) fn get_mut(&mut self, path: &str) -> Option<&mut Content> {
        if self.index(path).is_none() && self.real_path(path).is_dir() {
            self.insert(path, Content::default());
        }
        let index = self.index(path)?;
        Some(&mut self.contents[index])
    }

    pub(crate) fn create(&self, path: &str) {
        fs::create_dir_all(self.real_path(path)).unwrap();
    }

    pub(crate) fn insert(&mut self, path: &str, content: Content) {
        self.create(path);
        fs::write(self.real_path(path).join(INDEX_FILE), self.contents.len().to_string()).unwrap();
        self.contents.push(content);
    }

    pub(crate) fn remove(&mut self, path: &str) -> Option<Content> {
        let content = self.get(path)?.clone();
        fs::remove_dir_all(self.real_path(path)).unwrap();
        Some(content)
    }

    /// The names of the directories in a directory, in order.
    pub(crate) fn list(&self, path: &str) -> Vec<String> {
        let entries = fs::read_dir(self.real_path(path)).into_iter().flatten().flatten();
        let directories = entries.filter(|entry| entry.path().is_dir());
        let mut names =
            Vec::from_iter(directories.map(|entry| entry.file_name().display().to_string()));
        names.sort();
        names
    }
}
