//! `pontoon volume rm`: deletes a claim or a named volume that nothing uses.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_apiserver::DeleteOptions;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::would_mount;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::host::HostChange;
use pontoon_model::docker::docker_name;
use pontoon_model::docker_volumes::recorded_name;
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, STACKS};
use pontoon_model::volume_undo::asks_for_erasure;
use pontoon_model::volumes::{is_kept_by_node, only_node, volume_name};
use pontoon_stack_types::Stack;

use super::Claims;
use crate::coordinator::named::{shown_name, user_names};
use crate::hosts::Hosts;

/// How long to wait for the claim to go away, and how often to check.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);

struct Removal {
    uid: Option<String>,
    /// The node and name of a named volume. Its claim is only a record, which follows the volume.
    named: Option<(String, String)>,
}

impl Claims<'_> {
    /// Deletes a volume. `is_forced` accepts a stopped service, and a deletion without an undo.
    ///
    /// # Errors
    /// If the volume is missing or in use, or its node can't be reached.
    pub async fn remove(self, claim: &ClaimName, is_forced: bool) -> Result<(), RpcError> {
        let Removal { uid, named } = plan(&self.coordinator.view.read(), claim, is_forced)?;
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
}

fn plan(cache: &Cache, name: &ClaimName, is_forced: bool) -> Result<Removal, RpcError> {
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

    if let Some(user) = user_names(cache, claim).first() {
        return Err(RpcError::conflict(format!(
            "{shown} is in use by {user}; remove that service or its mount, and wait for it to stop"
        )));
    }
    if !is_forced {
        if let Some(service) =
            idle_user(cache, name, volume).or_else(|| idle_owner(cache, name, shown))
        {
            return Err(RpcError::conflict(format!(
                "{shown} belongs to {service}; add --force to delete it anyway"
            )));
        }
        let of_volume = volume.and_then(|volume| volume.metadata.annotations.as_ref());
        let is_erased = claim.metadata.annotations.iter().chain(of_volume).any(asks_for_erasure);
        if is_erased || volume.is_some_and(|volume| !is_kept_by_node(volume)) {
            return Err(RpcError::conflict(format!(
                "deleting {shown} can't be undone; add --force to delete it anyway"
            )));
        }
    }

    let named = volume.and_then(|volume| only_node(volume).zip(recorded_name(volume)));
    // The record of a removed node has no volume left to follow.
    let named = named.filter(|(node, _)| cache.node(node).is_some());
    let named = named.map(|(node, name)| (node.to_owned(), name.to_owned()));
    Ok(Removal { uid: claim.metadata.uid.clone(), named })
}

/// A stopped stack or a StatefulSet that the volume is named after. No pod template shows that.
fn idle_owner(cache: &Cache, claim: &ClaimName, shown: &str) -> Option<String> {
    let namespace = Some(claim.namespace.as_str());
    for (key, entry) in cache.entries(STACKS, namespace) {
        let name = &key.name;
        // A stack that can't be decoded may be stopped.
        let is_idle = entry
            .get::<Stack>()
            .is_none_or(|stack| stack.spec.version.stopped || stack.status.asleep_since.is_some());
        if is_idle && shown.starts_with(&format!("{name}_")) {
            return Some(format!("the stack {name}"));
        }
    }
    for set in cache.list::<StatefulSet>(namespace) {
        let name = set.metadata.name.as_deref()?;
        let mut templates = set
            .spec
            .volume_claim_templates
            .iter()
            .flatten()
            .flat_map(|template| &template.metadata.name);
        if templates.any(|template| claim.name.starts_with(&format!("{template}-{name}-"))) {
            return Some(format!("the StatefulSet {name}"));
        }
    }
    None
}

/// A service that mounts the volume when it runs: it may be stopped, asleep or scheduled.
fn idle_user(
    cache: &Cache,
    claim: &ClaimName,
    volume: Option<&PersistentVolume>,
) -> Option<String> {
    let namespace = Some(claim.namespace.as_str());
    let servers =
        cache.list::<Deployment>(namespace).map(|server| (&server.metadata, &server.spec.template));
    let jobs = cache
        .list::<CronJob>(namespace)
        .filter_map(|job| Some((&job.metadata, &job.spec.job_template.spec.as_ref()?.template)));

    let (owner, _) = servers.chain(jobs).find(|(owner, template)| {
        let mut metadata = template.metadata.clone().unwrap_or_default();
        metadata.namespace.clone_from(&owner.namespace);
        let pod = Pod { metadata, spec: template.spec.clone(), status: None };
        let volumes = template.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let mut claims = volumes.flat_map(|volume| &volume.persistent_volume_claim);
        claims.any(|source| source.claim_name == claim.name)
            || volume.is_some_and(|record| would_mount(cache, &pod, record))
    })?;
    Some(docker_name(owner.name.as_deref()?, owner.annotations.as_ref()).to_owned())
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::Object;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stack_that_may_be_stopped_owns_its_volumes() {
        let claim = ClaimName { namespace: "default".to_owned(), name: "shop-data".to_owned() };
        for (stopped, is_owner) in [(json!(false), false), (json!(true), true), (json!(7), true)] {
            let metadata = json!({"namespace": "default", "name": "shop"});
            let stack = json!({"metadata": metadata, "spec": {"version": {"stopped": stopped}}});
            let stack = Object::from_value(STACKS, stack, 1).unwrap();
            let mut cache = Cache::default();
            cache.apply(STACKS, Some("default"), "shop", Some(stack)).unwrap();

            assert_eq!(idle_owner(&cache, &claim, "shop_data").is_some(), is_owner, "{stopped}");
        }
    }
}
