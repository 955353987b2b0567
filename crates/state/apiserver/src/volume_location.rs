//! Changes the location of a PersistentVolume's data. Clients cannot do that: its source and its
//! node affinity are immutable, because changing them would not move the data.

use futures::future::BoxFuture;
use pontoon_model::object::Object;
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::Value;

use crate::additions::TxnAdditions;
use crate::allocation::AllocationChanges;
use crate::error::object_error;
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::writer::{ATTEMPTS, FirstVersion, ObjectWrite, WriteOutcome, at_once};

/// Changes the volume with this index.
type VolumeChange<'c> = &'c (dyn Fn(usize, &mut Value) -> Result<(), Status> + Sync);

impl Objects {
    /// Changes a PersistentVolume without validation and admission. `change` gets the newest
    /// version, perhaps several times, and can refuse to change it.
    pub async fn relocate_volume(
        &self,
        name: &str,
        change: impl Fn(&mut Value) -> Result<(), Status> + Send,
    ) -> Result<Object, Status> {
        let target = ObjectRef { resource: PERSISTENT_VOLUMES, namespace: None, name };
        let dry_run = false;
        let decide = move |current: &Object| {
            let (mut value, managed_fields) =
                current.value_and_managed_fields().map_err(|e| object_error(&e))?;
            change(&mut value)?;
            Ok(ObjectWrite::Put(value, managed_fields, AllocationChanges::default()))
        };
        self.writer()
            .change(target, FirstVersion::Read(Read::Local), dry_run, at_once(decide))
            .await
    }

    /// Changes several PersistentVolumes in the same way, all or none. `change` also gets the index
    /// of the name.
    pub fn relocate_volumes<'a>(
        &'a self,
        names: &'a [&'a str],
        change: VolumeChange<'a>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let (read, dry_run) = (Read::Linearizable, false);
            for _ in 0..ATTEMPTS {
                let (mut others, mut first) = (TxnAdditions::default(), None);
                for (index, name) in names.iter().enumerate() {
                    let current = self.storage.load(PERSISTENT_VOLUMES, None, name, read).await?;
                    let (mut value, managed_fields) =
                        current.value_and_managed_fields().map_err(|e| object_error(&e))?;
                    change(index, &mut value)?;
                    let (fields, revision) =
                        (managed_fields.as_deref(), current.meta.resource_version);
                    let new =
                        Object::with_managed_fields(PERSISTENT_VOLUMES, &value, fields, revision);
                    match new.map_err(|e| object_error(&e))? {
                        new if new == current => {}
                        new if first.is_none() => first = Some((current, new)),
                        new => others.replace(&new),
                    }
                }
                let Some((current, new)) = first else { return Ok(()) };
                let write = ObjectWrite::Replace(new);
                if let WriteOutcome::Done(_) =
                    self.writer().write(&current, write, others, read, dry_run).await?
                {
                    return Ok(());
                }
            }
            Err(Status::stale(PERSISTENT_VOLUMES, &names.join(", ")))
        })
    }
}
