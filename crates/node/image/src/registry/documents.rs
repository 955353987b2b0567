//! The manifests, indexes and configurations that lookups have fetched, by digest. They never
//! change, and Docker Hub counts each GET of a manifest as a pull.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::digest::Digest;

const BYTES_MAX: usize = 1 << 20;
const ENTRIES_MAX: usize = 256;

/// A document belongs to the repository that served it. Otherwise a registry could name the digest
/// of somebody else's private image, and get it.
#[derive(Default)]
pub(crate) struct DocumentCache {
    /// The least recently used entry comes first.
    entries: VecDeque<Entry>,
}

struct Entry {
    repository: String,
    digest: Digest,
    content: Bytes,
}

impl DocumentCache {
    pub(super) fn has_repository(&self, repository: &str) -> bool {
        self.entries.iter().any(|entry| entry.repository == repository)
    }

    pub(super) fn get(&mut self, repository: &str, digest: Digest) -> Option<Bytes> {
        let is_wanted = |entry: &Entry| entry.digest == digest && entry.repository == repository;
        let position = self.entries.iter().position(is_wanted)?;
        let entry = self.entries.remove(position)?;
        let content = entry.content.clone();
        self.entries.push_back(entry);
        Some(content)
    }

    pub(super) fn insert(&mut self, repository: &str, content: &[u8]) {
        let digest = Digest::of(content);
        if content.len() > BYTES_MAX / 4 || self.get(repository, digest).is_some() {
            return;
        }
        // A copy, because the buffer of a response can be much larger than its content.
        let content = Bytes::copy_from_slice(content);
        self.entries.push_back(Entry { repository: repository.to_owned(), digest, content });
        while self.entries.len() > ENTRIES_MAX || self.bytes() > BYTES_MAX {
            self.entries.pop_front();
        }
    }

    fn bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.content.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_document_is_dropped() {
        let documents = Vec::from_iter((0..5).map(|byte| vec![byte; BYTES_MAX / 4]));
        let mut cache = DocumentCache::default();
        for document in &documents {
            cache.insert("app", document);
            cache.get("app", Digest::of(&documents[0]));
        }

        let kept = documents.iter().map(|it| cache.get("app", Digest::of(it)).is_some());
        assert_eq!(Vec::from_iter(kept), [true, false, true, true, true]);
        assert_eq!(cache.get("other", Digest::of(&documents[0])), None);
    }
}
