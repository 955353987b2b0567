//! What a commit may take on the disk, together with its submodules and its files in Git LFS.

use crate::Failure;

/// The size of all files. The objects of one repository have the same limit.
pub(crate) const BYTES_MAX: u64 = 2 << 30;
const ENTRIES_MAX: usize = 500_000;
/// What a file takes on the disk at least.
const BLOCK_BYTES: u64 = 4096;

/// How much is spent.
#[derive(Default)]
pub(crate) struct Budget {
    entries: usize,
    bytes: u64,
}

impl Budget {
    /// Counts a file or a directory, before it is written.
    pub(crate) fn add_entry(&mut self, size: u64) -> Result<(), Failure> {
        self.entries += 1;
        self.add_bytes(size.max(BLOCK_BYTES))
    }

    /// Counts a small file that grows to this size.
    pub(crate) fn grow_entry(&mut self, size: u64) -> Result<(), Failure> {
        self.add_bytes(size.saturating_sub(BLOCK_BYTES))
    }

    fn add_bytes(&mut self, size: u64) -> Result<(), Failure> {
        self.bytes = self.bytes.saturating_add(size);
        if self.entries > ENTRIES_MAX || self.bytes > BYTES_MAX {
            let limit = BYTES_MAX >> 30;
            return Err(format!("the commit has over {ENTRIES_MAX} files or {limit} GiB").into());
        }
        Ok(())
    }
}
