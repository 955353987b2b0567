//! `pontoon volume rm`: deletes a claim or a named volume that nothing needs.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_admin_types::data::volumes::Preview;
use pontoon_apiserver::DeleteOptions;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::{RpcError, RpcReason};
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::host::HostChange;
use pontoon_model::docker_volumes::{is_record, recorded_name};
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use pontoon_model::volume_undo::asks_for_erasure;
use pontoon_model::volumes::{VolumeState, is_kept_by_node, only_node, volume_name};

use super::Claims;
use crate::coordinator::ClaimedVolume;
use crate::coordinator::named::shown_name;
use crate::hosts::Hosts;
use crate::locks::VolumeLock;
use crate::needs::{Deletion, Need, VolumeNeeds, is_lost, release, running_operations};

/// How long to wait for the claim to go away, and how often to check.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);

struct Removal {
    uid: Option<String>,
    volume: Option<PersistentVolume>,
    /// The node and name of a named volume. Its claim is only a record, which follows the volume.
    named: Option<(String, String)>,
    is_permanent: bool,
    /// Whether its data is lost, so that its pods get an empty volume.
    starts_over: bool,
    /// Who would still mount the volume.
    warning: Option<String>,
}

impl Claims<'_> {
    /// What [`Self::remove`] would do.
    ///
    /// # Errors
    /// If the volume is missing or needed. The reason says whether `is_forced` would help.
    pub async fn preview_removal(
        self,
        claim: &ClaimName,
        is_forced: bool,
    ) -> Result<Preview, RpcError> {
        let planned = self.plan_removal(claim, is_forced).await;
        let needs_force = planned.is_err() && self.plan_removal(claim, true).await.is_ok();
        let Removal { is_permanent: permanent, starts_over, warning, .. } =
            planned.map_err(|error| match needs_force {
                true => error.with_reason(RpcReason::VolumeNeedsForce),
                false => error,
            })?;

        let name = self.coordinator.shown(claim);
        let action = match permanent {
            true if starts_over => format!(
                "gives up the lost volume {name}, although its node may have the only copy of the \
                 data. Apps that use it start with an empty volume"
            ),
            true => format!("deletes the volume {name}, and you won't be able to undelete it"),
            false => format!("deletes the volume {name}. You can undelete it for 7 days"),
        };
        Ok(Preview { action, permanent, warning })
    }

    /// Makes sure that a claim still has the PersistentVolume that the user has seen.
    ///
    /// # Errors
    /// If another volume has taken its name.
    pub async fn check_same_volume(self, claim: &ClaimName, volume: &str) -> Result<(), RpcError> {
        match self.coordinator.claim(claim).await? {
            Some(found) if volume_name(&found) != Some(volume) => Err(RpcError::conflict(format!(
                "another volume has the name {} now; check it, and try again",
                shown_name(&found)
            ))),
            _ => Ok(()),
        }
    }

    /// Deletes a volume. `is_forced` accepts a stopped service, a deletion without an undo, and an
    /// app that starts empty because its data is lost.
    ///
    /// # Errors
    /// If the volume is missing or needed, or its node can't be reached.
    pub async fn remove(self, claim: &ClaimName, is_forced: bool) -> Result<(), RpcError> {
        let Removal { uid, volume, named, .. } = self.plan_removal(claim, is_forced).await?;
        if let Some(volume) = &volume {
            Box::pin(release(&self.coordinator.objects, &self.coordinator.view, volume)).await;
        }
        let namespace = Some(claim.namespace.as_str());
        let exists = || {
            let cache = self.coordinator.view.read();
            let found = cache.get::<PersistentVolumeClaim>(namespace, &claim.name);
            found.is_some_and(|found| found.metadata.uid == uid)
        };

        let removal = async {
            if let Some((node, name)) = named {
                Hosts::new(self.coordinator)
                    .change_host(&node, HostChange::RemoveVolume(name))
                    .await?;
            } else {
                let options = DeleteOptions { uid: uid.clone(), ..DeleteOptions::default() };
                self.coordinator
                    .objects
                    .delete(PERSISTENT_VOLUME_CLAIMS, namespace, &claim.name, &options)
                    .await?;
            }
            while exists() {
                tokio::time::sleep(PAUSE).await;
            }
            Ok(())
        };
        let late = "the volume is still being deleted; check it with `pontoon volume ls`";
        tokio::time::timeout(TIMEOUT, removal)
            .await
            .unwrap_or_else(|_| Err(RpcError::conflict(late)))
    }

    async fn plan_removal(self, claim: &ClaimName, is_forced: bool) -> Result<Removal, RpcError> {
        let is_missing = is_forced && self.is_missing(claim).await;
        let locks = running_operations(&self.coordinator.objects, &self.coordinator.view).await?;
        plan(&self.coordinator.view.read(), &locks, claim, is_forced, is_missing)
    }

    /// Whether a Docker volume's node has reported a problem, and confirms that the files are gone.
    async fn is_missing(self, claim: &ClaimName) -> bool {
        let Ok(ClaimedVolume { data, node, .. }) = self.coordinator.find(claim).await else {
            return false;
        };
        let has_problem = {
            let cache = self.coordinator.view.read();
            let volume = cache.get::<PersistentVolume>(None, &data.volume);
            volume.is_some_and(|it| is_record(it) && VolumeState::of(it).problem.is_some())
        };
        if !has_problem {
            return false;
        }
        let stored = self.coordinator.stored_volumes().await;
        stored.get(&node).is_some_and(|stored| !stored.volumes.contains(&data))
    }
}

fn plan(
    cache: &Cache,
    locks: &[VolumeLock],
    name: &ClaimName,
    is_forced: bool,
    is_missing: bool,
) -> Result<Removal, RpcError> {
    let claim =
        cache.get::<PersistentVolumeClaim>(Some(&name.namespace), &name.name).ok_or_else(|| {
            RpcError::not_found(format!(
                "volume {:?} not found; see `pontoon volume ls -A`",
                name.name
            ))
        })?;
    let shown = shown_name(claim);
    let volume = volume_name(claim)
        .and_then(|name| cache.get::<PersistentVolume>(None, name))
        .map(|volume| &**volume);

    let needs = VolumeNeeds::new(cache, locks).of(claim);
    // Its pods wait for lost data, and never stop by themselves.
    let starts_over = is_forced && (is_missing || volume.is_some_and(|it| is_lost(it, cache)));
    let deletion = match starts_over {
        true => Deletion::Object { has_data: false },
        false => Deletion::Remove { is_forced },
    };
    if let Some(why) = deletion.refusal(shown, &needs) {
        return Err(RpcError::conflict(why));
    }

    let of_volume = volume.and_then(|volume| volume.metadata.annotations.as_ref());
    let is_erased = claim.metadata.annotations.iter().chain(of_volume).any(asks_for_erasure);
    let is_permanent =
        starts_over || is_erased || volume.is_some_and(|volume| !is_kept_by_node(volume));
    if is_permanent && !is_forced {
        return Err(RpcError::conflict(format!(
            "deleting {shown} can't be undone; add --force to delete it anyway"
        )));
    }

    let named = volume.and_then(|volume| only_node(volume).zip(recorded_name(volume)));
    // The record of a removed or lost node has no volume left to follow.
    let named = named.filter(|(node, _)| cache.node(node).is_some() && !starts_over);
    let named = named.map(|(node, name)| (node.to_owned(), name.to_owned()));
    Ok(Removal {
        uid: claim.metadata.uid.clone(),
        volume: volume.cloned(),
        named,
        is_permanent,
        starts_over,
        warning: needs.iter().find_map(|need| match need {
            Need::Stack(_) => Some(format!("the {need} mounts {shown}, and would lose this data")),
            Need::Workload(_) => {
                Some(format!("the app {need} mounts {shown}, and would lose this data"))
            }
            _ => None,
        }),
    })
}
