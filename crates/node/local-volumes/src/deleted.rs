//! What a node does with its deleted volumes for a manager.

use std::io;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::deleted::{DeletedRequest, LISTED_MAX};
use pontoon_mounts::deleted::DeletedVolume;
use serde_json::{Value, json};

use crate::local::LocalVolumes;

/// How long an open volume is kept from being erased, if its command never closes it.
const OPEN_FOR: SignedDuration = SignedDuration::from_hours(24);

impl LocalVolumes {
    pub(crate) async fn serve_deleted(
        self: &Arc<Self>,
        request: DeletedRequest,
    ) -> Result<Value, RpcError> {
        let runtime = tokio::runtime::Handle::current();
        let work = move |volumes: &Self| {
            let deleted = volumes.directories.deleted();
            match request {
                DeletedRequest::List { namespace, name } => {
                    return Ok(json!(volumes.list_deleted(namespace.as_deref(), name.as_deref())));
                }
                DeletedRequest::Get(id) => return Ok(json!(deleted.find(&id)?.volume)),
                DeletedRequest::Take(id, taken) => {
                    return Ok(serde_json::to_value(deleted.take(&id, taken)?)?);
                }
                DeletedRequest::Erase(id) => deleted.erase(&id)?,
                DeletedRequest::Revive(id, name) => {
                    volumes.directories.named().undelete(&id, &name)?
                }
                DeletedRequest::PutBack(id, taken) => deleted.put_back(&id, &taken)?,
                DeletedRequest::Open(id) => {
                    let kept = deleted.set_read_until(&id, Some(Timestamp::now() + OPEN_FOR))?;
                    if kept.volume.kind.is_image() {
                        runtime.block_on(pontoon_drbd::mount_retired(&kept.path))?;
                    }
                }
                DeletedRequest::Close(id) => {
                    let kept = deleted.set_read_until(&id, None)?;
                    if kept.volume.kind.is_image() {
                        runtime.block_on(pontoon_drbd::unmount_retired(&kept.path))?;
                    }
                }
            }
            Ok(Value::Null)
        };
        self.block(work).await
    }

    fn list_deleted(&self, namespace: Option<&str>, name: Option<&str>) -> Vec<DeletedVolume> {
        let all = self.directories.deleted().list().into_iter().rev().map(|kept| kept.volume);
        let wanted = all.filter(|volume| {
            namespace.is_none_or(|namespace| volume.namespace == namespace)
                && name.is_none_or(|name| volume.is_called(name))
        });
        wanted.take(LISTED_MAX).map(|volume| DeletedVolume { claim: None, ..volume }).collect()
    }

    /// Like [`Self::check_space`], but first erases deleted volumes if that helps. Blocking.
    pub(crate) fn make_room(&self, needed: u64) -> io::Result<()> {
        self.directories.make_room(needed)?;
        self.check_space(needed)
    }
}
