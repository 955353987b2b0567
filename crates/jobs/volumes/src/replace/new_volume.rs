//! Creates a volume from a backup or a deleted volume. The data is complete on its node before any
//! object names it, so no pod sees a part of it. The PersistentVolume is named after the operation,
//! so a new leader finds it.

mod objects;

use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_apiserver::WriteOptions;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::{
    record_on, records_named, records_volumes, storage_class, why_pods_avoid,
};
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::TaggedSnapshot;
use pontoon_data_wire::deleted::DeletedRequest;
use pontoon_model::docker_volumes::{VOLUME_PREFIX, recorded_name};
use pontoon_model::replicated::{is_replicated, is_replicated_class};
use pontoon_model::resource::NAMESPACES;
use pontoon_model::volumes::{class_of_volume, only_node, volume_name};
use pontoon_mounts::deleted::FormerClaim;
use serde_json::json;

pub(crate) use self::objects::NewVolume;
use self::objects::{WantedClaim, claim_for_backup, claim_for_deleted, saved_labels};
use super::fill::OpenedSource;
use super::{Attempt, DataReplacement, DataSource, add_warnings};
use crate::backup_reader::VolumeBackup;
use crate::coordinator::named::shown_name;
use crate::deleted::{DeletedVolumes, Found};
use crate::locks::LockedVolume;
use crate::replication::ReplicatedVolumes;

impl Attempt<'_> {
    /// The volume is called `name`, or else what it was called.
    pub(super) async fn create(&self, name: Option<&str>) -> Result<RestoredVolume, RpcError> {
        let created = self.created_volume().await?;
        if let Some(volume) =
            created.as_ref().filter(|it| recorded_name(it).is_some() || is_bound(it))
        {
            let new = NewVolume::created(volume);
            new.bind(self.volumes).await?;
            let mut result = self.finish_new(&new).await?;
            add_warnings(&mut result, [self.request.note_on_lost_list()]);
            return Ok(result);
        }
        if let Some(result) = self.revived_earlier(name).await {
            return Ok(result);
        }

        let source = OpenedSource::open(self.volumes, self.request).await?;
        let mut warning = None;
        let mut new = match &source {
            OpenedSource::Backup(backup) => self.plan_for_backup(backup, name).await?,
            OpenedSource::Deleted(found) => {
                let Some(former) = found.volume.claim.clone() else {
                    return self.revive(found, name.unwrap_or(&self.request.claim.name)).await;
                };
                warning = self.ensure_namespace().await?;
                self.plan_for_deleted(found, former, name).await?
            }
            _ => {
                let why = "only a backup or a deleted volume can become a new volume";
                return Err(RpcError::bad_request(why));
            }
        };

        let mut left_out = Vec::new();
        let creation = async {
            match &created {
                Some(volume) => only_node(volume).unwrap_or_default().clone_into(&mut new.node),
                None => {
                    let fill = new.fill(self.volumes, self.report);
                    let (data, damaged) = Box::pin(fill.run(&source)).await?;
                    left_out = damaged;
                    (self.report)(format!("creating {}", new.shown));
                    new.create(self.volumes, &data).await?;
                }
            }
            new.bind(self.volumes).await
        };
        let outcome: Result<(), RpcError> = creation.await;
        if let Err(error) = outcome {
            self.release_source(&new.name, false).await;
            return Err(error);
        }

        let mut result = self.finish_new(&new).await?;
        for file in &mut left_out {
            file.volume.clone_from(&new.shown);
        }
        result.left_out = matches!(source, OpenedSource::Backup(_)).then_some(left_out);
        add_warnings(&mut result, [warning]);
        Ok(result)
    }

    fn claim_volume_name(&self) -> String {
        format!("pvc-{}", self.run.id)
    }

    fn docker_volume_name(&self) -> String {
        format!("{VOLUME_PREFIX}{}", self.run.id)
    }

    /// The PersistentVolume that an earlier attempt has created.
    async fn created_volume(&self) -> Result<Option<PersistentVolume>, RpcError> {
        for name in [self.claim_volume_name(), self.docker_volume_name()] {
            match self.volumes.objects.get_as(None, &name).await {
                Err(status) if status.is_not_found() => {}
                found => return Ok(Some(found?)),
            }
        }
        Ok(None)
    }

    async fn lock_name(&self, name: &str) -> Result<(), RpcError> {
        self.lock(&[LockedVolume::named(&self.request.claim.namespace, name)]).await
    }

    /// The steps after the claim has its volume. Each can be repeated.
    async fn finish_new(&self, new: &NewVolume) -> Result<RestoredVolume, RpcError> {
        let mut result = RestoredVolume {
            claims: Some(vec![new.claim.name.clone()]),
            created: Some(new.shown.clone()),
            ..self.request.result_on(&new.node)
        };
        let DataSource::Deleted { is_replicated: was_replicated, .. } = self.request.source else {
            return Ok(result);
        };

        let volume = new.delete_with_claim(self.volumes).await?;
        let leftover = self.release_source(&new.name, true).await;
        let wants_copies = was_replicated || {
            let cache = self.volumes.view.read();
            let class = storage_class(&cache, class_of_volume(&volume));
            class.is_some_and(|class| is_replicated_class(class))
        };
        let claims =
            Vec::from_iter((wants_copies && !is_replicated(&volume)).then(|| new.claim.clone()));
        let unreplicated =
            ReplicatedVolumes::new(self.volumes).replicate_again(&claims, self.report).await;

        let NewVolume { claim, node, .. } = new;
        let why = why_pods_avoid(&self.volumes.view.read(), node, &claim.namespace, &claim.name);
        let misplaced = why.map(|why| {
            format!("its pods cannot start on node {node}: {why}; see `pontoon volume move`")
        });
        add_warnings(&mut result, [unreplicated, misplaced, leftover]);
        Ok(result)
    }

    /// A claim that waits for its first volume gets the data. Otherwise the claim is created.
    async fn waiting_claim(
        &self,
        claim: &ClaimName,
    ) -> Result<Option<PersistentVolumeClaim>, RpcError> {
        let found = self.volumes.claim(claim).await?;
        match found.as_ref().and_then(volume_name) {
            Some(volume) if volume != self.claim_volume_name() => Err(RpcError::conflict(format!(
                "{claim} already has a volume; choose another name"
            ))),
            _ => Ok(found),
        }
    }

    async fn plan_for_backup(
        &self,
        backup: &VolumeBackup,
        name: Option<&str>,
    ) -> Result<NewVolume, RpcError> {
        if let Some(own) = &backup.volume.docker_name {
            return self.plan_docker_volume(backup, name.unwrap_or(own)).await;
        }
        let saved = &backup.volume.claim;
        let claim = ClaimName { name: name.unwrap_or(&saved.name).to_owned(), ..saved.clone() };
        self.lock_name(&self.volumes.shown(&claim)).await?;
        let waiting = self.waiting_claim(&claim).await?;
        let original = self.volumes.claim(saved).await?;
        let template = claim_for_backup(&claim.name, original.as_ref(), &backup.snapshot);

        let suits = |node: &str| {
            why_pods_avoid(&self.volumes.view.read(), node, &claim.namespace, &claim.name).is_none()
        };
        let node = self.node_for(backup, &suits).await?;
        let wanted = WantedClaim { name: claim, waiting, template, is_only_copy: false };
        NewVolume::of_claim(self.volumes, self.claim_volume_name(), node, wanted).await
    }

    async fn plan_for_deleted(
        &self,
        found: &Found,
        mut former: FormerClaim,
        new_name: Option<&str>,
    ) -> Result<NewVolume, RpcError> {
        self.lock_name(new_name.unwrap_or(&found.volume.name)).await?;
        if let Some(name) = new_name {
            // Helm and stacks would take a second claim with the same metadata for their own.
            former.name = name.to_owned();
            former.labels.clear();
            former.annotations.clear();
        }
        let typed = &self.request.claim.name;
        let claim = ClaimName { name: former.name.clone(), ..self.request.claim.clone() };
        let is_other = |other: &PersistentVolumeClaim| {
            new_name.is_none() && claim.name != *typed && shown_name(other) != typed
        };
        if self.volumes.claim(&claim).await?.as_ref().is_some_and(is_other) {
            let advice = "--as NAME makes another volume";
            return Err(RpcError::conflict(format!("{claim} is not {typed}; {advice}")));
        }

        let waiting = self.waiting_claim(&claim).await?;
        let template = claim_for_deleted(&former);
        let wanted = WantedClaim { name: claim, waiting, template, is_only_copy: true };
        NewVolume::of_claim(self.volumes, self.claim_volume_name(), found.node.clone(), wanted)
            .await
    }

    /// The node makes Docker's volume when it sees the record, and then reports the claim.
    async fn plan_docker_volume(
        &self,
        backup: &VolumeBackup,
        name: &str,
    ) -> Result<NewVolume, RpcError> {
        if !pontoon_mounts::is_volume_name(name) {
            return Err(RpcError::bad_request(format!("{name:?} cannot be the name of a volume")));
        }
        self.lock_name(name).await?;
        let is_original = backup.volume.docker_name.as_deref() == Some(name);
        if !is_original && !records_named(&self.volumes.view.read(), name).is_empty() {
            return Err(RpcError::conflict(format!("a volume {name} exists; choose another name")));
        }

        let suits = |node: &str| {
            let cache = self.volumes.view.read();
            records_volumes(&cache, node) && record_on(&cache, node, name).is_none()
        };
        let node = self.node_for(backup, &suits).await?;
        if !suits(&node) {
            return Err(RpcError::conflict(format!(
                "node {node} either already has a volume named {name} or hasn't reported its \
                 volumes yet; choose another node or name"
            )));
        }

        // Compose would take a second volume with the same labels for its own.
        let labels = if is_original { saved_labels(backup, name).await } else { None };
        let wanted = ClaimName { name: name.to_owned(), ..backup.volume.claim.clone() };
        let volume = self.docker_volume_name();
        NewVolume::of_docker(self.volumes, volume, node, &wanted, labels.unwrap_or_default())
    }

    /// The node that was asked for, else the one that had the volume, else the one with most room.
    async fn node_for(
        &self,
        backup: &VolumeBackup,
        suits: &(dyn Fn(&str) -> bool + Sync + '_),
    ) -> Result<String, RpcError> {
        let asked = self.request.node.as_deref();
        let mut stored = self.volumes.stored_volumes().await;
        stored.retain(|node, _| asked.is_none_or(|asked| asked == node));

        let TaggedSnapshot { snapshot, tags } = &backup.snapshot;
        let best = stored.into_iter().max_by_key(|(node, stored)| {
            (
                suits(node),
                stored.free_bytes > snapshot.bytes && *node == tags.node,
                stored.free_bytes,
            )
        });
        best.map(|(node, _)| node).ok_or_else(|| {
            let which =
                asked.map_or("no node answers".to_owned(), |it| format!("{it} does not answer"));
            RpcError::unavailable(format!("{which}; see `pontoon node ls`"))
        })
    }

    /// Returns a warning if it had to create the namespace.
    async fn ensure_namespace(&self) -> Result<Option<String>, RpcError> {
        let objects = &self.volumes.objects;
        let name = &self.request.claim.namespace;
        match objects.get_as::<Namespace>(None, name).await {
            Err(status) if status.is_not_found() => {}
            found => return Ok(found.map(|_| None)?),
        }

        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        objects.create(NAMESPACES, None, namespace, &WriteOptions::default()).await?;
        Ok(Some(format!(
            "created the namespace {name}; its previous labels and objects were not restored"
        )))
    }

    /// The result, if an earlier attempt has revived the source. Only the absence of the deleted
    /// volume proves that, because a container may have created a volume with its name.
    async fn revived_earlier(&self, new_name: Option<&str>) -> Option<RestoredVolume> {
        let DataReplacement { claim, source, .. } = self.request;
        let DataSource::Deleted { name, id, node, .. } = source else { return None };
        let record = record_on(&self.volumes.view.read(), node, new_name.unwrap_or(&claim.name));
        record.filter(|_| self.run.is_resumed)?;

        let namespace = Some(claim.namespace.clone());
        let request = DeletedRequest::List { namespace, name: Some(name.clone()) };
        let listed = DeletedVolumes::new(self.volumes).deleted_on(node, &request).await?;
        listed.iter().all(|deleted| deleted.id != *id).then(|| self.request.result_on(node))
    }

    /// Has the node rename a deleted Docker volume in one step. The node then reports its record.
    async fn revive(&self, found: &Found, name: &str) -> Result<RestoredVolume, RpcError> {
        self.lock_name(name).await?;
        let deleted = DeletedVolumes::new(self.volumes);
        deleted.ask::<()>(found, DeletedRequest::Revive(found.id(), name.to_owned())).await?;

        // Until then, the scheduler would not send a service to the volume.
        let is_recorded = |cache: &Cache| record_on(cache, &found.node, name).is_some();
        let advice =
            "the volume has no claim yet; deploy its services once `pontoon volume ls` shows it";
        let warning = (!deleted.wait_briefly(is_recorded).await).then(|| advice.to_owned());
        Ok(RestoredVolume { warning: warning.into(), ..self.request.result_on(&found.node) })
    }
}

fn is_bound(volume: &PersistentVolume) -> bool {
    volume.status.iter().any(|status| status.phase.as_deref() == Some("Bound"))
}
