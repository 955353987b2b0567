//! Carries a task out, on the calling thread and others that end with it.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;
use serde_json::Value;

use crate::error::{Error, Result};
use crate::lock::{Access, Lock};
use crate::meter::{Caller, Meter};
use crate::protocol::Task;
use crate::repository::Repository;
use crate::results::{Opened, Phase};
use crate::session::{Damage, Session};
use crate::store::Store;
use crate::{backup, keys, maintenance, restore, snapshots};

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
    let open = || keys::open(store, &meter, repository).map(Arc::new);

    match task {
        Task::Init => {
            let (session, created) = keys::open_or_create(store, &meter, repository)?;
            let session = Arc::new(session);
            // Shows that the credentials allow all that a backup does.
            Lock::acquire(&session, Access::Shared)?.release()?;
            value(opened(&session, created))
        }
        Task::Open => value(opened(&*open()?, false)),
        Task::Snapshots => {
            let files = snapshots::load(&*open()?, Damage::Skip)?;
            value(files.iter().map(snapshots::describe).collect::<Vec<_>>())
        }
        Task::Backup { backup, pauses } => {
            backup::validate(backup, *pauses)?;
            value(backup::run(&open()?, backup, *pauses)?)
        }
        Task::Restore(request) => value(restore::run(&open()?, request)?),
        Task::Read { snapshot, path } => {
            value(BASE64_STANDARD.encode(restore::read(&open()?, snapshot, path)?))
        }
        Task::Forget(snapshots) => maintenance::forget(&open()?, snapshots).map(|()| Value::Null),
        Task::Prune => value(maintenance::prune(&open()?, REPACK_BYTES)?),
        Task::PruneInPlace => value(maintenance::prune(&open()?, 0)?),
        Task::Check(data) => value(maintenance::check(&open()?, *data)?),
    }
}

fn opened(session: &Session, created: bool) -> Opened {
    Opened { id: session.config.id.to_hex().as_str().to_owned(), created }
}

fn value(result: impl Serialize) -> Result<Value> {
    serde_json::to_value(result).map_err(Error::crashed)
}
