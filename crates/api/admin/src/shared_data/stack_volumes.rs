//! What a deployer may do with volumes. Whoever may change a stack can run any code on its data, so
//! they may also back up its volumes, and restore the snapshots from the stack's own lifetime.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::{ClaimName, VolumeCopy};
use pontoon_http::UrlQuery;
use pontoon_model::resource::STACKS;
use pontoon_model::volumes::volume_name;
use pontoon_volumes::Snapshots;
use pontoon_volumes::needs::{Need, VolumeNeeds};

use super::{no_such_source, require_claim};
use crate::caller::Caller;
use crate::daemon::Daemon;
use crate::volumes::is_set;

/// A volume of a stack that the caller may change.
pub(super) struct OwnVolume {
    claim: ClaimName,
    /// The name of the PersistentVolume.
    volume: Option<String>,
    /// When the stack was created.
    since: Timestamp,
}

impl OwnVolume {
    /// The names of the stack and of the claim may have been someone else's before.
    fn has_snapshot(&self, copy: &VolumeCopy) -> bool {
        copy.created >= self.since && (copy.volume.is_none() || copy.volume == self.volume)
    }
}

/// Fails unless a stack that the caller may change mounts the volume.
pub(super) async fn require_own(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    namespace: &str,
    name: &str,
) -> Result<OwnVolume, RpcError> {
    require_claim(caller, "get", namespace, name)?;
    let manager = caller.manager.with_quorum()?;
    let claim = manager.volumes.resolve(namespace, name).await?;
    let (volume, needs) = {
        let cache = manager.view.read();
        let found = cache.get::<PersistentVolumeClaim>(Some(namespace), &claim.name);
        let found = found.ok_or_else(|| {
            RpcError::not_found(format!("volume {name:.253} not found; see `pontoon volume ls`"))
        })?;
        (volume_name(found).map(str::to_owned), VolumeNeeds::new(&cache, &[]).of(found))
    };

    let member = daemon.member().await?;
    let mut refusal = needs_edit(caller, &format!("use {name}, which no stack mounts"), namespace);
    for need in needs {
        let Need::Stack(stack) = need else { continue };
        if let Err(error) = member.running.check_volume_access(caller.user, &stack).await {
            refusal = error;
            continue;
        }
        let stored = manager.objects.get(STACKS, Some(namespace), &stack.name).await?;
        let since = stored.meta.creation_timestamp.unwrap_or_else(Timestamp::now);
        return Ok(OwnVolume { claim, volume, since });
    }
    Err(refusal)
}

/// Fails unless a restore names a snapshot, and all the data that it touches is the caller's.
pub(super) async fn require_own_snapshot(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    namespace: &str,
    name: &str,
    query: &UrlQuery,
) -> Result<(), RpcError> {
    let is_plain = query.pairs().iter().all(|(option, _)| option == "copy" || option == "only");
    let Some(copy) = query.first("copy").filter(|_| is_plain) else {
        let action = "restore anything but a snapshot that you name with `--snapshot`";
        return Err(needs_edit(caller, action, namespace));
    };

    let set = require_copy(daemon, caller, namespace, name, copy).await?.set;
    if !is_set(query, "only") {
        for other in &set {
            require_copy(daemon, caller, namespace, other, copy).await?;
        }
    }
    Ok(())
}

async fn require_copy(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    namespace: &str,
    name: &str,
    copy: &str,
) -> Result<VolumeCopy, RpcError> {
    let own = require_own(daemon, caller, namespace, name).await?;
    let snapshots = Snapshots::new(&caller.manager.volumes);
    let (_, found) = snapshots.choose_copy(&own.claim, Some(copy), true).await?;
    own.has_snapshot(&found).then_some(found).ok_or_else(|| no_such_source(name))
}

fn needs_edit(caller: Caller<'_>, action: &str, namespace: &str) -> RpcError {
    RpcError::forbidden(format!(
        "{} cannot {action}; ask a user with the role `edit` in the namespace {namespace:.63}",
        caller.user.user
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn snapshots_of_an_earlier_stack_or_volume_with_the_name_are_not_its_own() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let claim = ClaimName { namespace: "shop".to_owned(), name: "data".to_owned() };
        let own = OwnVolume { claim, volume: Some("pv".to_owned()), since: at(100) };

        for (second, volume, is_own) in [(100, "pv", true), (99, "pv", false), (200, "old", false)]
        {
            let copy = json!({
                "name": "1", "namespace": "shop", "claim": "data", "volume": volume,
                "purpose": "former", "source": "a", "created": at(second), "consistent": true,
                "totals": {"files": 0, "bytes": 0, "hasHardLinks": false},
            });
            assert_eq!(own.has_snapshot(&serde_json::from_value(copy).unwrap()), is_own);
        }
    }
}
