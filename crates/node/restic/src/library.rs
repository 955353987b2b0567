//! Gives `rustic_core` access to a repository, behind our retries and locks.

use std::sync::Arc;

use bytes::Bytes;
use rustic_core::repofile::MasterKey;
use rustic_core::{
    BytesList, ConfigOptions, Credentials, ErrorKind, FileType, Id, KeyOptions, OpenStatus,
    ReadBackend, Repository, RepositoryBackends, RepositoryOptions, RusticError, RusticResult,
    WriteBackend,
};

use crate::blobs::PackCache;
use crate::error::{Error, Reason, Result, shortened};
use crate::halt::Halt;
use crate::lock::Fence;
use crate::meter::Meter;
use crate::session::Session;
use crate::store::{CONFIG, Kind, Store};

/// Writes the config of a new repository, and returns its id. Leaves an existing config alone.
pub(crate) fn create(store: &Store, meter: &Arc<Meter>, key: &MasterKey) -> Result<Option<Id>> {
    // A prune writes packs of the size that the config names, and keeps several in memory.
    let mut options = ConfigOptions::default();
    options.set_datapack_size = store.settings.pack_bytes.to_string().parse().ok();
    options.set_datapack_growfactor = Some(0);
    options.set_treepack_growfactor = Some(0);

    let credentials = Credentials::Masterkey(key.clone());
    match connect(store, meter, None)?.init(&credentials, &KeyOptions::default(), &options) {
        Ok(repository) => Ok(Some(*repository.config().id)),
        Err(_) if store.read_config()?.is_some() => Ok(None),
        Err(error) => Err(explain(&store.halt, &error)),
    }
}

/// Opens the repository. Without a fence, its index and snapshots cannot be changed.
pub(crate) fn open(
    session: &Session,
    fence: Option<&Arc<Fence>>,
) -> Result<Repository<OpenStatus>> {
    let repository = connect(&session.store, &session.meter, fence)?;
    let opened = repository.open(&Credentials::Masterkey(session.key.clone()));
    opened.map_err(|error| explain(session.halt(), &error))
}

/// The target's error behind one of the library. If there is none, the library has found damage.
pub(crate) fn explain(halt: &Halt, error: &RusticError) -> Error {
    halt.check().err().unwrap_or_else(|| Error::damaged(summary(&error.display_log())))
}

/// The part of the library's message that says what is wrong.
pub(crate) fn summary(message: &str) -> String {
    let message = message.split_once("Message:").map_or(message, |(_, rest)| rest).trim();
    let line = message.lines().next().unwrap_or("").trim_start_matches("Error: ");
    shortened(line.split(" (kind").next().unwrap_or(line).trim_end_matches(['.', ' ']))
}

fn connect(
    store: &Store,
    meter: &Arc<Meter>,
    fence: Option<&Arc<Fence>>,
) -> Result<Repository<()>> {
    let (meter, fence, trees) = (Arc::clone(meter), fence.cloned(), PackCache::default());
    let backend = Arc::new(Backend { store: store.clone(), meter, fence, trees });
    let options = RepositoryOptions::default().no_cache(true);
    Repository::new(&options, &RepositoryBackends::new(backend, None))
        .map_err(|error| explain(&store.halt, &error))
}

struct Backend {
    store: Store,
    meter: Arc<Meter>,
    fence: Option<Arc<Fence>>,
    trees: PackCache,
}

impl Backend {
    /// Halts the job on a failure of the target, which the library would report as damage.
    fn pass<T>(&self, result: Result<T>) -> RusticResult<T> {
        result.map_err(|error| {
            let error =
                if error.reason == Reason::Damaged { error } else { self.store.halt.fail(error) };
            RusticError::new(ErrorKind::Backend, error.message)
        })
    }

    fn fence(&self) -> Result<&Fence> {
        self.fence.as_deref().ok_or_else(|| Error::crashed("a change was tried without a lock"))
    }
}

/// `None` for the config.
fn kind_of(file_type: FileType) -> Option<Kind> {
    match file_type {
        FileType::Config => None,
        FileType::Index => Some(Kind::Index),
        FileType::Key => Some(Kind::Key),
        FileType::Snapshot => Some(Kind::Snapshot),
        FileType::Pack => Some(Kind::Pack),
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "the target".to_owned()
    }

    fn list_with_size(&self, file_type: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let Some(kind) = kind_of(file_type) else {
            let config = self.pass(self.store.read_config())?;
            return Ok(Vec::from_iter(config.map(|config| (Id::default(), config.len() as u32))));
        };
        let files = self.pass(self.store.list(kind))?.into_iter();
        Ok(files.map(|(id, file)| (id, u32::try_from(file.size).unwrap_or(u32::MAX))).collect())
    }

    fn read_full(&self, file_type: FileType, id: &Id) -> RusticResult<Bytes> {
        let read = match kind_of(file_type) {
            Some(kind) => self.store.read(kind, *id),
            None => self.store.read_config(),
        };
        let missing =
            || RusticError::new(ErrorKind::Backend, format!("{file_type} {id} is missing"));
        self.pass(read)?.ok_or_else(missing)
    }

    fn read_partial(
        &self,
        _: FileType,
        id: &Id,
        is_tree: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let range = u64::from(offset)..u64::from(offset) + u64::from(length);
        if is_tree {
            return self.pass(self.trees.read(&self.store, *id, range));
        }
        self.meter.add(0, length.into());
        self.pass(self.store.read_pack(*id, range.clone(), range.end))
    }

    fn warmup_path(&self, _: FileType, _: &Id) -> String {
        String::new()
    }
}

impl WriteBackend for Backend {
    fn write_bytes(
        &self,
        file_type: FileType,
        id: &Id,
        _: bool,
        list: BytesList,
    ) -> RusticResult<()> {
        let content = Bytes::from(list.into_vec().concat());
        self.pass(match kind_of(file_type) {
            None => self.store.retry(|storage| storage.create(CONFIG, content.clone())),
            Some(Kind::Pack) => self.store.write(Kind::Pack, *id, &content),
            Some(kind) => self.fence().and_then(|fence| fence.publish(kind, *id, &content)),
        })
    }

    fn remove(&self, file_type: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.pass(self.fence().and_then(|fence| match file_type {
            // No index names the pack any more, so no later backup can come to need it.
            FileType::Pack => self.store.remove(Kind::Pack, *id),
            FileType::Index => fence.withdraw(Kind::Index, *id),
            _ => Err(Error::crashed(format!("a removal of a file of type {file_type} was tried"))),
        }))
    }
}
