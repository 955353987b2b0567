//! A directory of a storage as a storage of its own.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Listed, Storage};
use crate::error::Result;

pub(crate) struct Below {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) directory: String,
}

impl Below {
    fn whole(&self, path: &str) -> String {
        format!("{}/{path}", self.directory)
    }
}

impl Storage for Below {
    fn list(&self, directory: &str, limit: usize) -> Result<Vec<Listed>> {
        let prefix = self.whole("");
        let files = self.storage.list(self.whole(directory).trim_end_matches('/'), limit)?;
        let relative = |file: Listed| {
            Some(Listed { path: file.path.strip_prefix(&prefix)?.to_owned(), ..file })
        };
        Ok(files.into_iter().filter_map(relative).collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.storage.read(&self.whole(path), range)
    }

    fn write(&self, path: &str, content: Bytes) -> Result<()> {
        self.storage.write(&self.whole(path), content)
    }

    fn create(&self, path: &str, content: Bytes) -> Result<()> {
        self.storage.create(&self.whole(path), content)
    }

    fn remove(&self, path: &str) -> Result<()> {
        self.storage.remove(&self.whole(path))
    }
}
