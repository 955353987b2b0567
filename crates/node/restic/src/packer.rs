//! Gathers new blobs in packs, uploads those, and indexes them.

use std::collections::{HashSet, VecDeque};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::chunker::chunk_id;
use crate::cipher::hash;
use crate::entry::Part;
use crate::error::{Error, Reason, Result};
use crate::index::{BlobKey, Index, IndexFile, IndexedBlob, IndexedPack};
use crate::lock::Fence;
use crate::pack_header;
use crate::session::Session;
use crate::storage::READ_BYTES_MAX;
use crate::store::Kind;
use crate::windows::cache_pack;

const UPLOADS_MAX: usize = 3;
pub(crate) const PACK_BLOBS_MAX: usize = 10_000;
/// An index is written after so many blobs, or so long. An interrupted backup goes on from there.
pub(crate) const INDEX_BLOBS: usize = 20_000;
const INDEX_INTERVAL: Duration = Duration::from_mins(2);
/// How every tree begins.
pub(crate) const TREE_START: &[u8] = b"{\"nodes\":";

pub(crate) struct Packer<'a> {
    session: &'a Arc<Session>,
    fence: &'a Fence,
    index: &'a Index,
    /// The blobs that this backup has added.
    added: Mutex<HashSet<BlobKey>>,
    /// Held while a full pack waits for its turn, so that no further ones pile up.
    queue: Mutex<Queue>,
}

struct Queue {
    data: Pack,
    trees: Pack,
    uploads: VecDeque<JoinHandle<Result<IndexedPack>>>,
    unindexed: Vec<IndexedPack>,
    last_index: Instant,
    bytes: u64,
}

#[derive(Default)]
struct Pack {
    content: Vec<u8>,
    blobs: Vec<IndexedBlob>,
}

impl<'a> Packer<'a> {
    pub(crate) fn new(session: &'a Arc<Session>, fence: &'a Fence, index: &'a Index) -> Self {
        let queue = Queue {
            data: Pack::default(),
            trees: Pack::default(),
            uploads: VecDeque::new(),
            unindexed: Vec::new(),
            last_index: Instant::now(),
            bytes: 0,
        };
        Self { session, fence, index, added: Mutex::default(), queue: Mutex::new(queue) }
    }

    /// Saves a chunk of a file.
    pub(crate) fn save_data(&self, chunk: &[u8]) -> Result<Vec<Part>> {
        let save = |bytes: &[u8]| {
            let id = chunk_id(bytes);
            self.save(BlobType::Data, id, bytes)?;
            Ok(Part::Blob { id, length: bytes.len() as u32 })
        };

        // Earlier versions cannot prune if a tree and a chunk have the same id.
        if chunk.starts_with(TREE_START) {
            return [&chunk[..1], &chunk[1..]].into_iter().map(save).collect();
        }
        Ok(vec![save(chunk)?])
    }

    pub(crate) fn save_tree(&self, json: &[u8]) -> Result<Id> {
        let id = hash(json);
        self.save(BlobType::Tree, id, json)?;
        Ok(id)
    }

    pub(crate) fn save(&self, kind: BlobType, id: Id, content: &[u8]) -> Result<()> {
        if self.index.has(kind, id) || !self.added.lock().insert((kind, id)) {
            return Ok(());
        }
        let length = u32::try_from(content.len()).ok().filter(|length| *length < 1 << 31);
        let too_large = || Error::new(Reason::Local, "the listing of a directory is too large");
        let length = NonZeroU32::new(length.ok_or_else(too_large)?);
        let uncompressed_length = length.filter(|_| self.session.compresses());
        let sealed = self.session.cipher.seal_blob(content, uncompressed_length)?;
        // The blob's pack must not be too large to be read.
        if sealed.len() as u64 > READ_BYTES_MAX / 2 {
            return Err(too_large());
        }

        let full_size = self.session.store.settings.pack_bytes;
        let queue = &mut *self.queue.lock();
        queue.bytes += sealed.len() as u64;
        let pack = if kind == BlobType::Tree { &mut queue.trees } else { &mut queue.data };
        if pack.blobs.is_empty() {
            // Leaves room for the last blob, so that the content is not moved.
            pack.content.reserve_exact(full_size + full_size * 5 / 8);
        }
        let (offset, length) = (pack.content.len() as u32, sealed.len() as u32);
        pack.blobs.push(IndexedBlob { id, kind, offset, length, uncompressed_length });
        pack.content.extend_from_slice(&sealed);

        if pack.content.len() < full_size && pack.blobs.len() < PACK_BLOBS_MAX {
            return Ok(());
        }
        let full = std::mem::take(pack);
        self.upload(queue, full).map_err(|error| self.session.halt().fail(error))
    }

    /// By how many bytes the repository grows.
    pub(crate) fn added_bytes(&self) -> u64 {
        self.queue.lock().bytes
    }

    /// Returns once all blobs are durable and indexed.
    pub(crate) fn finish(&self) -> Result<()> {
        let queue = &mut *self.queue.lock();
        for pack in [std::mem::take(&mut queue.data), std::mem::take(&mut queue.trees)] {
            if !pack.blobs.is_empty() {
                self.upload(queue, pack)?;
            }
        }
        queue.await_uploads(0)?;
        self.write_index(queue)
    }

    /// Removes the packs that no index names. On a full target, even a prune needs their room.
    pub(crate) fn give_room_back(&self) {
        let queue = &mut *self.queue.lock();
        let uploaded = queue.uploads.drain(..).filter_map(|upload| upload.join().ok()?.ok());
        for pack in queue.unindexed.drain(..).chain(uploaded) {
            self.session.store.discard(Kind::Pack, pack.id);
        }
    }

    fn upload(&self, queue: &mut Queue, pack: Pack) -> Result<()> {
        queue.await_uploads(UPLOADS_MAX - 1)?;
        let session = Arc::clone(self.session);
        let upload = move || write_pack(&session, pack).map_err(|error| session.halt().fail(error));
        queue.uploads.push_back(thread::Builder::new().spawn(upload).map_err(Error::crashed)?);

        let blobs: usize = queue.unindexed.iter().map(|pack| pack.blobs.len()).sum();
        if blobs >= INDEX_BLOBS || queue.last_index.elapsed() >= INDEX_INTERVAL {
            self.write_index(queue)?;
        }
        Ok(())
    }

    fn write_index(&self, queue: &mut Queue) -> Result<()> {
        if queue.unindexed.is_empty() {
            return Ok(());
        }
        let file = IndexFile::of(std::mem::take(&mut queue.unindexed));
        let (id, content) = self.session.encode(&file)?;
        queue.last_index = Instant::now();
        self.fence.publish(Kind::Index, id, &content)
    }
}

impl Queue {
    /// Waits until at most `running` uploads are left.
    fn await_uploads(&mut self, running: usize) -> Result<()> {
        while self.uploads.len() > running
            && let Some(upload) = self.uploads.pop_front()
        {
            self.unindexed.push(upload.join().map_err(|_| Error::crashed("an upload panicked"))??);
        }
        Ok(())
    }
}

/// Ends a pack with the list of its blobs and that list's length, and writes it.
fn write_pack(session: &Session, Pack { mut content, blobs }: Pack) -> Result<IndexedPack> {
    content.extend(pack_header::encode(&session.cipher, &blobs)?);

    let id = hash(&content);
    let content = Bytes::from(content);
    session.store.write(Kind::Pack, id, &content)?;
    if let Some(cache) = &session.cache
        && blobs.iter().all(|blob| blob.kind == BlobType::Tree)
    {
        cache_pack(cache, id, &content);
    }
    Ok(IndexedPack { id, blobs })
}
