//! Carries a task out, on the calling thread and others that end with it.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;
use serde_json::Value;

use crate::cache::{self, Cache};
use crate::error::{Error, Result};
use crate::lock::{Access, Lock};
use crate::meter::{Caller, Meter};
use crate::protocol::{RootTask, Task};
use crate::repository::Repository;
use crate::results::{Opened, Phase, Snapshot, split_snapshot_id};
use crate::session::{Damage, Session};
use crate::store::Store;
use crate::{backup, browse, keys, maintenance, nested, restore, snapshots, stream};

/// How much data one prune rewrites at most. Backups wait meanwhile.
const REPACK_BYTES: u64 = 2 << 30;

pub(crate) fn run(
    repository: &Repository,
    task: &Task,
    store: &Store,
    caller: Arc<dyn Caller>,
) -> Result<Value> {
    let meter = Arc::new(Meter::new(caller));
    meter.begin(Phase::Opening, None);
    let store = &mut store.clone();
    store.settings.verifies_changes =
        matches!(task, Task::Prune | Task::PruneInPlace | Task::Repair(_));
    let open = || keys::open(store, &meter, repository).map(Arc::new);
    let open_for = |snapshot: &str| match split_snapshot_id(snapshot) {
        (_, Some(name)) if repository.nested.is_none() => {
            nested::enter(&*open()?, name).map(Arc::new)
        }
        _ => open(),
    };

    match task {
        Task::Init => {
            let (session, created) = keys::open_or_create(store, &meter, repository)?;
            let opened = opened(&session, repository, created)?;
            // Shows that the credentials allow all that a backup does.
            Lock::acquire(&Arc::new(session), Access::Shared)?.release()?;
            value(opened)
        }
        Task::Open => value(opened(&*open()?, repository, false)?),
        Task::Snapshots => value(list(&open_cached(store, &meter, repository)?, repository)?),
        Task::Root(task) => run_on_root(&*open()?, repository, task),
        Task::Backup { backup, pauses } => {
            backup::validate(backup, *pauses)?;
            let session = Arc::new(open_cached(store, &meter, repository)?);
            let saved = backup::run(&session, backup, *pauses);
            if let Some(root) = &store.settings.cache {
                cache::trim(root);
            }
            value(saved?)
        }
        Task::Restore(request) => value(restore::run(&open_for(&request.snapshot)?, request)?),
        Task::RestoreAll(requests) => {
            let first = requests.first().map_or("", |request| request.snapshot.as_str());
            restore::run_all(&open_for(first)?, requests).map(|()| Value::Null)
        }
        Task::Read { snapshot, path } => {
            value(BASE64_STANDARD.encode(restore::read(&open_for(snapshot)?, snapshot, path)?))
        }
        Task::Dump { snapshot, path } => value(stream::dump(&open_for(snapshot)?, snapshot, path)?),
        Task::Files { snapshot, path } => {
            value(browse::files(&open_for(snapshot)?, snapshot, path)?)
        }
        Task::Archive { snapshot, path, name } => {
            browse::archive(&open_for(snapshot)?, snapshot, path, name).map(|()| Value::Null)
        }
        Task::CountExtensions { snapshots, path } => {
            let session = Arc::new(open_cached(store, &meter, repository)?);
            value(backup::count_extensions(&session, snapshots, path)?)
        }
        Task::Forget(snapshots) => maintenance::forget(&open()?, snapshots).map(|()| Value::Null),
        Task::Prune => value(maintenance::prune(&open()?, REPACK_BYTES)?),
        Task::PruneInPlace => value(maintenance::prune(&open()?, 0)?),
        Task::Repair(packs) => maintenance::repair(&open()?, packs).map(|()| Value::Null),
        Task::Check(data) => value(maintenance::check(&open()?, *data)?),
    }
}

/// Not for checks, prunes, repairs or restores: the cache would hide damage at the target.
fn open_cached(store: &Store, meter: &Arc<Meter>, repository: &Repository) -> Result<Session> {
    let session = keys::open(store, meter, repository)?;
    let nested = repository.nested.as_ref().map(|nested| nested.name.as_str());
    let cache = store.settings.cache.as_ref().and_then(|root| Cache::open(root, nested));
    Ok(Session { cache, ..session })
}

fn run_on_root(root: &Session, repository: &Repository, task: &RootTask) -> Result<Value> {
    let password = &repository.password;
    let done = match task {
        RootTask::Open(name) => return value(nested::open(root, name, None)?),
        RootTask::Create(name) => return value(nested::open(root, name, Some(password))?),
        RootTask::OpenAll => return value(nested::open_all(root)?),
        RootTask::RemoveEmpty => nested::remove_empty(root),
        RootTask::AddPassword(new) => nested::for_all(root, repository, |session| {
            keys::add_password(&session.store, &session.key, new)
        }),
        RootTask::RemovePassword(former) => nested::for_all(root, repository, |session| {
            keys::remove_password(session, former, password)
        }),
    };
    done.map(|()| Value::Null)
}

fn list(session: &Session, repository: &Repository) -> Result<Vec<Snapshot>> {
    let files = snapshots::load(session, Damage::Skip)?;
    let mut all = Vec::from_iter(files.iter().map(snapshots::describe));
    if repository.is_root {
        all.extend(nested::snapshots(session)?);
    }
    all.sort_by_key(|snapshot| snapshot.time);
    Ok(all)
}

fn opened(session: &Session, repository: &Repository, created: bool) -> Result<Opened> {
    let is_root = repository.nested.is_none() && nested::is_root(&session.store)?;
    let expiration = session.store.storage.expiration();
    Ok(Opened { id: session.config.id.to_hex().as_str().to_owned(), created, is_root, expiration })
}

fn value(result: impl Serialize) -> Result<Value> {
    serde_json::to_value(result).map_err(Error::crashed)
}
