//! Translates between claims and the names that users type, such as Docker's volume names.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::binds::BindRecord;
use pontoon_controllers::volumes::{pods_using_claim, records_named};
use pontoon_data_wire::ClaimName;
use pontoon_model::docker;
use pontoon_model::docker_volumes;
use pontoon_model::mounted_paths::normal_path;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, NAMESPACE_DEFAULT, NAMESPACE_SYSTEM};
use pontoon_model::volumes::only_node;
use tokio::time::Instant;

use super::VolumeCoordinator;

/// How long a name is looked for, and how often. A new volume gets its claim within a second.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const LOOKUP_INTERVAL: Duration = Duration::from_millis(100);

impl VolumeCoordinator {
    /// The claim that a user means by a name: that of a claim, that of a volume in Docker, or
    /// `NAME@NODE` for the volume of one node. An unknown name is taken for that of a claim, which
    /// may have been deleted and still have copies.
    ///
    /// # Errors
    /// When several nodes have a volume with the name.
    pub async fn resolve(&self, namespace: &str, typed: &str) -> Result<ClaimName, RpcError> {
        if typed.starts_with('/') {
            return self.resolve_bind(typed);
        }

        let started = Instant::now();
        let name = loop {
            let found = resolve(&self.view.read(), namespace, typed)?;
            match found {
                Some(name) => break name,
                None if namespace == NAMESPACE_DEFAULT && started.elapsed() < LOOKUP_TIMEOUT => {
                    tokio::time::sleep(LOOKUP_INTERVAL).await;
                }
                None => break typed.to_owned(),
            }
        };
        Ok(ClaimName { namespace: namespace.to_owned(), name })
    }

    /// The [`shown_name`] of a claim, or its own name if it is gone.
    pub(crate) fn shown(&self, claim: &ClaimName) -> String {
        let cache = self.view.read();
        let found = cache.get::<PersistentVolumeClaim>(Some(&claim.namespace), &claim.name);
        found.map_or(claim.name.as_str(), |found| shown_name(found)).to_owned()
    }

    /// The claim of `PATH` or `PATH@NODE`. A bind without a claim keeps this name, because it may
    /// still have backups.
    fn resolve_bind(&self, typed: &str) -> Result<ClaimName, RpcError> {
        let (path, node) = typed.split_once('@').map_or((typed, None), |(a, b)| (a, Some(b)));
        let path = normal_path(path);
        let mut records: Vec<BindRecord> = BindRecord::all(&self.view.read()).collect();
        records.retain(|record| {
            record.bind.path == path && node.is_none_or(|node| node == record.node)
        });

        if records.iter().any(|record| record.node != records[0].node) {
            let choices =
                Vec::from_iter(records.iter().map(|record| format!("{path}@{}", record.node)));
            return Err(RpcError::conflict(format!(
                "several nodes have {path}; choose one of {}",
                choices.join(", ")
            )));
        }
        let name = records.pop().map_or_else(|| normal_path(typed), |record| record.name);
        Ok(ClaimName { namespace: NAMESPACE_SYSTEM.to_owned(), name })
    }
}

/// The name of the claim; `None` if nothing has the typed name.
fn resolve(cache: &Cache, namespace: &str, typed: &str) -> Result<Option<String>, RpcError> {
    if cache.get::<PersistentVolumeClaim>(Some(namespace), typed).is_some() {
        return Ok(Some(typed.to_owned()));
    }
    if namespace != NAMESPACE_DEFAULT {
        return Ok(claim_of_class(cache, namespace, typed));
    }

    let (name, node) = typed.split_once('@').map_or((typed, None), |(name, at)| (name, Some(at)));
    let records = records_named(cache, name);
    let claimed = records.iter().filter_map(|record| {
        let claim = record.spec.as_ref()?.claim_ref.as_ref()?.name.as_deref()?;
        let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), claim)?;
        Some((only_node(record)?, claim.metadata.name.clone()?))
    });
    let mut claimed: Vec<_> =
        claimed.filter(|(at, _)| node.is_none_or(|node| node == *at)).collect();
    claimed.sort();
    if claimed.len() > 1 {
        let choices: Vec<String> = match node {
            None => claimed.iter().map(|(at, _)| format!("{name}@{at}")).collect(),
            Some(_) => claimed.into_iter().map(|(_, claim)| claim).collect(),
        };
        return Err(RpcError::conflict(format!(
            "several volumes have the name {name}; choose one of {}",
            choices.join(", ")
        )));
    }

    let of_class = claim_of_class(cache, namespace, typed);
    // After a change of the driver, the plain name means the volume in use.
    let in_use =
        of_class.clone().filter(|claim| !pods_using_claim(cache, namespace, claim).is_empty());
    Ok(in_use.or(claimed.pop().map(|(_, claim)| claim)).or(of_class))
}

/// The claim of a service's volume that a StorageClass provides.
fn claim_of_class(cache: &Cache, namespace: &str, name: &str) -> Option<String> {
    let mut claims = cache.list::<PersistentVolumeClaim>(Some(namespace));
    let has_name = |claim: &PersistentVolumeClaim| {
        !name.is_empty() && docker::docker_name("", claim.metadata.annotations.as_ref()) == name
    };
    claims.find(|claim| has_name(claim))?.metadata.name.clone()
}

/// The name by which users know a claim's volume: Docker's, if it has one.
#[must_use]
pub fn shown_name(claim: &PersistentVolumeClaim) -> &str {
    let metadata = &claim.metadata;
    let own = metadata.name.as_deref().unwrap_or_default();
    docker_volumes::docker_name(metadata)
        .unwrap_or_else(|| docker::docker_name(own, metadata.annotations.as_ref()))
}

/// The name of a pod's container or service in Docker, or else its own.
pub(crate) fn user_name(pod: &Pod) -> String {
    let metadata = &pod.metadata;
    let service = metadata.labels.as_ref().and_then(|labels| labels.get(LABEL_DOCKER_SERVICE));
    let own = service.or(metadata.name.as_ref()).map_or("", String::as_str);
    docker::docker_name(own, metadata.annotations.as_ref()).to_owned()
}
