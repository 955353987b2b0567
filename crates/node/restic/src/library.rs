//! Lets `rustic_core` make the config of a new repository.

use std::sync::Arc;

use bytes::Bytes;
use rustic_core::repofile::MasterKey;
use rustic_core::{
    BytesList, ConfigOptions, Credentials, ErrorKind, FileType, Id, KeyOptions, ReadBackend,
    Repository, RepositoryBackends, RepositoryOptions, RusticError, RusticResult, WriteBackend,
};

use crate::error::{Error, Result, shortened};
use crate::store::{CONFIG, Store};

/// Writes the config of a new repository, and returns its id. Leaves an existing config alone.
pub(crate) fn create(store: &Store, key: &MasterKey) -> Result<Option<Id>> {
    // The prune of an earlier version writes packs of the size that the config names.
    let mut options = ConfigOptions::default();
    options.set_datapack_size = store.settings.pack_bytes.to_string().parse().ok();
    options.set_datapack_growfactor = Some(0);
    options.set_treepack_growfactor = Some(0);

    let credentials = Credentials::Masterkey(key.clone());
    let backends = RepositoryBackends::new(Arc::new(ConfigBackend(store.clone())), None);
    let created = Repository::new(&RepositoryOptions::default().no_cache(true), &backends)
        .and_then(|repository| repository.init(&credentials, &KeyOptions::default(), &options));
    match created {
        Ok(repository) => Ok(Some(*repository.config().id)),
        Err(_) if store.read_config()?.is_some() => Ok(None),
        Err(error) => Err(Error::crashed(shortened(&error.display_log()))),
    }
}

/// Shows the library no file but the config.
struct ConfigBackend(Store);

impl ConfigBackend {
    /// Halts the job on a failure of the target, whose reason the library would drop.
    fn pass<T>(&self, result: Result<T>) -> RusticResult<T> {
        let halt = &self.0.halt;
        result.map_err(|error| RusticError::new(ErrorKind::Backend, halt.fail(error).message))
    }

    fn read(&self, file_type: FileType) -> RusticResult<Option<Bytes>> {
        if file_type == FileType::Config { self.pass(self.0.read_config()) } else { Ok(None) }
    }
}

fn unavailable<T>(file_type: FileType) -> RusticResult<T> {
    Err(RusticError::new(ErrorKind::Backend, format!("no file of type {file_type} is available")))
}

impl ReadBackend for ConfigBackend {
    fn location(&self) -> String {
        "the target".to_owned()
    }

    fn list_with_size(&self, file_type: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let config = self.read(file_type)?;
        Ok(Vec::from_iter(config.map(|config| (Id::default(), config.len() as u32))))
    }

    fn read_full(&self, file_type: FileType, _: &Id) -> RusticResult<Bytes> {
        self.read(file_type)?.map_or_else(|| unavailable(file_type), Ok)
    }

    fn read_partial(&self, kind: FileType, _: &Id, _: bool, _: u32, _: u32) -> RusticResult<Bytes> {
        unavailable(kind)
    }

    fn warmup_path(&self, _: FileType, _: &Id) -> String {
        String::new()
    }
}

impl WriteBackend for ConfigBackend {
    fn write_bytes(&self, kind: FileType, _: &Id, _: bool, list: BytesList) -> RusticResult<()> {
        if kind != FileType::Config {
            return unavailable(kind);
        }
        let content = Bytes::from(list.into_vec().concat());
        self.pass(self.0.retry(|storage| storage.create(CONFIG, content.clone())))
    }

    fn remove(&self, file_type: FileType, _: &Id, _: bool) -> RusticResult<()> {
        unavailable(file_type)
    }
}
