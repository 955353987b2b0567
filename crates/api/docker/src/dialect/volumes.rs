//! Writes the records of a node's named volumes as the node reports them. A node
//! changes only its own records, and no report deletes data.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_apiserver::{DeleteOptions, Patch, WriteOptions, WrittenPart};
use pontoon_cache::relations::Relation;
use pontoon_cluster::rpc::RpcError;
use pontoon_docker_swarm::ClusterAccess;
use pontoon_engine::volumes::{REPORTS_MAX, VolumeAnswer, VolumeReport};
use pontoon_model::docker_volumes::{
    RECORDS_MAX, VolumeLabels, VolumeUse, claim_names, directory, is_id, is_record, is_record_name,
    options, recorded_name,
};
use pontoon_model::names::{
    ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE, ANNOTATION_PROVISIONED_BY,
    ANNOTATION_RECORDS_VOLUMES, LABEL_HOSTNAME, NAMESPACE_DEFAULT, PROVISIONER_DOCKER,
    STORAGE_CLASS_DOCKER,
};
use pontoon_model::resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, Resource};
use pontoon_model::status::Status;
use pontoon_model::volumes::{VolumeState, hold, only_node, volume_name};
use serde_json::{Value, json};

/// The longest path of a record.
const PATH_BYTES_MAX: usize = 1200;
/// Docker's volumes have no size limit, but objects need a size.
const SIZE: &str = "1";

/// Applies the reports of a node, in their order.
///
/// # Errors
/// If there are too many reports, or the store fails.
pub async fn apply(
    access: &ClusterAccess,
    node: &str,
    reports: Vec<VolumeReport>,
) -> Result<Vec<VolumeAnswer>, RpcError> {
    if reports.len() > REPORTS_MAX {
        return Err(RpcError::bad_request(format!("more than {REPORTS_MAX} reports of volumes")));
    }

    let (records, mut answers) = (Records { access, node }, Vec::new());
    for report in reports {
        let answer = match report {
            VolumeReport::Present { name, record, path, used } => {
                records.note(&ReportedVolume { name, record, path, used }).await
            }
            VolumeReport::Problem { record, problem } => {
                records.note_problem(&record, problem).await
            }
            VolumeReport::Removed { record } => records.remove(&record).await,
            VolumeReport::Complete => records.note_complete().await,
        };
        match answer {
            // Each further report would wait for the store, too.
            Err(status) if status.code >= 500 => return Err(status.into()),
            answer => answers.push(answer.unwrap_or_else(|it| VolumeAnswer::Failed(it.message))),
        }
    }
    Ok(answers)
}

struct ReportedVolume {
    name: String,
    record: String,
    path: String,
    used: VolumeUse,
}

impl ReportedVolume {
    fn directory(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    fn is_valid(&self) -> bool {
        pontoon_mounts::is_volume_name(&self.name)
            && is_record_name(&self.record)
            && is_id(self.directory())
            && self.path.len() <= PATH_BYTES_MAX
            && self.path.starts_with('/')
            && self.path.ends_with(&format!("/{}/{}", self.record, self.directory()))
    }
}

/// The records of one node.
struct Records<'a> {
    access: &'a ClusterAccess,
    node: &'a str,
}

impl Records<'_> {
    /// Creates or updates the record of a volume that the node has.
    async fn note(&self, volume: &ReportedVolume) -> Result<VolumeAnswer, Status> {
        if !volume.is_valid() {
            return Err(Status::bad_request("the report of a volume is not valid"));
        }
        let record = match self.find(&volume.record).await? {
            Some(record) => record,
            None => self.create(volume).await?,
        };
        let is_same_data = directory(&record) == Some(volume.directory());
        let owner = only_node(&record).unwrap_or_default();
        if recorded_name(&record) != Some(volume.name.as_str()) {
            return Ok(VolumeAnswer::Taken);
        } else if owner != self.node && !is_same_data {
            return Ok(VolumeAnswer::Replaced);
        } else if hold(&record).is_some() || !is_same_data {
            return Err(later(&volume.record, "its data is being moved or restored"));
        } else if owner != self.node {
            return self.take_over(volume, owner).await;
        } else if record.metadata.deletion_timestamp.is_some() {
            // A user waits for the deletion, which needs that of the claim. Both return afterwards.
            self.remove(&volume.record).await?;
            return Err(later(&volume.record, "it is being deleted"));
        }

        let known = VolumeUse::of(&record);
        let used = known.after(&volume.used);
        // The claim comes first: the record says which options the claim has got.
        self.ensure_claim(&record, volume, &options(&known.labels)).await?;
        if used != known || VolumeState::of(&record).problem.is_some() {
            let mut annotations = json!(VolumeState::default().annotations());
            annotations[ANNOTATION_DOCKER_VOLUME_USE] = json!(json!(used).to_string());
            self.annotate(PERSISTENT_VOLUMES, &volume.record, annotations).await?;
        }
        Ok(VolumeAnswer::Done)
    }

    async fn find(&self, record: &str) -> Result<Option<PersistentVolume>, Status> {
        or_none(self.access.objects.get_as(None, record).await)
    }

    /// The record, if it is one of this node.
    async fn find_own(&self, record: &str) -> Result<Option<PersistentVolume>, Status> {
        let found = self.find(record).await?;
        Ok(found.filter(|found| is_record(found) && only_node(found) == Some(self.node)))
    }

    async fn create(&self, volume: &ReportedVolume) -> Result<PersistentVolume, Status> {
        {
            let cache = self.access.view.read();
            let on_node = cache.related::<PersistentVolume>(&Relation::On(self.node.to_owned()));
            let names: Vec<&str> = on_node.filter_map(|record| recorded_name(record)).collect();
            if names.contains(&volume.name.as_str()) || names.len() >= RECORDS_MAX {
                let why = "its node has a record with this name, or too many others";
                return Err(later(&volume.record, why));
            }
        }

        let annotations = json!({
            ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER,
            ANNOTATION_DOCKER_VOLUME: volume.name,
            ANNOTATION_DOCKER_VOLUME_USE: json!(VolumeUse::default().after(&volume.used)).to_string(),
        });
        let claim = claim_names(&volume.name, self.node).find(|name| {
            let reserving = Relation::VolumeOf(NAMESPACE_DEFAULT.to_owned(), name.clone());
            self.access.view.read().related::<PersistentVolume>(&reserving).next().is_none()
        });
        let claim = claim.ok_or_else(|| later(&volume.record, "no name is free for its claim"))?;
        let record = json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": volume.record, "annotations": annotations},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": SIZE},
                "claimRef": reference(&claim),
                "local": {"path": volume.path},
                "nodeAffinity": affinity(self.node),
                "persistentVolumeReclaimPolicy": "Retain",
                "storageClassName": STORAGE_CLASS_DOCKER,
            },
        });
        let options = WriteOptions::by("docker");
        let created =
            self.access.objects.create(PERSISTENT_VOLUMES, None, record, &options).await?;
        self.access.view.apply_written(created.clone());
        created.typed().map_err(|error| Status::bad_request(error.to_string()))
    }

    /// Gives this node a record whose data it has, if the record's node has left the cluster: the
    /// server has joined again under another name. Only nodes that had the data know its directory.
    async fn take_over(
        &self,
        volume: &ReportedVolume,
        owner: &str,
    ) -> Result<VolumeAnswer, Status> {
        if or_none(self.access.objects.get(NODES, None, owner).await)?.is_some() {
            return Ok(VolumeAnswer::Taken);
        }

        let change = |record: &mut Value| {
            let path = record["spec"]["local"]["path"].as_str().unwrap_or_default();
            if !path.ends_with(volume.directory())
                || record["spec"]["nodeAffinity"] != affinity(owner)
            {
                return Err(later(&volume.record, "its data is being moved or restored"));
            }
            record["spec"]["nodeAffinity"] = affinity(self.node);
            record["spec"]["local"]["path"] = json!(volume.path);
            Ok(())
        };
        self.access.objects.relocate_volume(&volume.record, change).await?;
        Ok(VolumeAnswer::Done)
    }

    /// Creates the claim of a record, or changes those of its options that the volume has changed.
    /// What a user has set on the claim stays.
    async fn ensure_claim(
        &self,
        record: &PersistentVolume,
        volume: &ReportedVolume,
        old: &VolumeLabels,
    ) -> Result<(), Status> {
        let (objects, new) = (&self.access.objects, options(&volume.used.labels));
        for name in claim_of(record).into_iter().chain(claim_names(&volume.name, self.node)) {
            let claim = objects.get_as::<PersistentVolumeClaim>(Some(NAMESPACE_DEFAULT), &name);
            let Some(claim) = or_none(claim.await)? else {
                return self.create_claim(volume, &name).await;
            };
            if volume_name(&claim) != Some(volume.record.as_str()) {
                continue;
            }
            if *old == new {
                return Ok(());
            }

            let keys = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
            let changes = keys.map(|key| (key.clone(), json!(new.get(key)))).collect();
            return self.annotate(PERSISTENT_VOLUME_CLAIMS, &name, Value::Object(changes)).await;
        }
        Err(later(&volume.record, "no name is free for its claim"))
    }

    async fn create_claim(&self, volume: &ReportedVolume, name: &str) -> Result<(), Status> {
        // Without a uid, the reference reserves the volume for the next claim of this name.
        let patch =
            json!({"spec": {"claimRef": {"name": name, "uid": null, "resourceVersion": null}}});
        self.patch(PERSISTENT_VOLUMES, &volume.record, patch).await?;

        let mut annotations = options(&volume.used.labels);
        annotations.insert(ANNOTATION_DOCKER_VOLUME.to_owned(), volume.name.clone());
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "annotations": annotations},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": SIZE}},
                "storageClassName": STORAGE_CLASS_DOCKER,
                "volumeName": volume.record,
            },
        });
        let (namespace, options) = (Some(NAMESPACE_DEFAULT), WriteOptions::by("docker"));
        let created =
            self.access.objects.create(PERSISTENT_VOLUME_CLAIMS, namespace, claim, &options);
        self.access.view.apply_written(created.await?);
        Ok(())
    }

    async fn note_problem(&self, record: &str, problem: String) -> Result<VolumeAnswer, Status> {
        if self.find_own(record).await?.is_some() {
            let state = VolumeState { problem: Some(problem), ..VolumeState::default() };
            self.annotate(PERSISTENT_VOLUMES, record, json!(state.annotations())).await?;
        }
        Ok(VolumeAnswer::Done)
    }

    /// Deletes a record with its claim. Copies and backups stay, as for any claim.
    async fn remove(&self, name: &str) -> Result<VolumeAnswer, Status> {
        let Some(record) = self.find_own(name).await? else { return Ok(VolumeAnswer::Done) };
        let (objects, namespace) = (&self.access.objects, Some(NAMESPACE_DEFAULT));
        let with_uid = |uid| DeleteOptions { uid, ..DeleteOptions::default() };

        let claim_name = claim_of(&record).unwrap_or_default();
        let claim = or_none(objects.get_as::<PersistentVolumeClaim>(namespace, &claim_name).await)?;
        if let Some(claim) = claim.filter(|claim| volume_name(claim) == Some(name)) {
            let options = with_uid(claim.metadata.uid);
            or_none(
                objects.delete(PERSISTENT_VOLUME_CLAIMS, namespace, &claim_name, &options).await,
            )?;
        }

        let options = with_uid(record.metadata.uid);
        or_none(objects.delete(PERSISTENT_VOLUMES, None, name, &options).await)?;
        Ok(VolumeAnswer::Done)
    }

    async fn note_complete(&self) -> Result<VolumeAnswer, Status> {
        self.annotate(NODES, self.node, json!({ANNOTATION_RECORDS_VOLUMES: "true"})).await?;
        Ok(VolumeAnswer::Done)
    }

    async fn annotate(
        &self,
        resource: &'static Resource,
        name: &str,
        annotations: Value,
    ) -> Result<(), Status> {
        self.patch(resource, name, json!({"metadata": {"annotations": annotations}})).await
    }

    async fn patch(
        &self,
        resource: &'static Resource,
        name: &str,
        patch: Value,
    ) -> Result<(), Status> {
        let namespace = resource.namespaced.then_some(NAMESPACE_DEFAULT);
        let (patch, options) = (Patch::Merge(patch), WriteOptions::by("docker"));
        let objects = &self.access.objects;
        let patched = objects.patch(resource, namespace, name, &patch, WrittenPart::None, &options);
        self.access.view.apply_written(patched.await?);
        Ok(())
    }
}

fn claim_of(record: &PersistentVolume) -> Option<String> {
    record.spec.as_ref()?.claim_ref.as_ref()?.name.clone()
}

fn reference(claim: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "namespace": NAMESPACE_DEFAULT, "name": claim,
    })
}

fn affinity(node: &str) -> Value {
    let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": [node]});
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}})
}

/// Why a report has to be sent again.
fn later(record: &str, why: &str) -> Status {
    Status::conflict(PERSISTENT_VOLUMES, record, why)
}

fn or_none<T>(result: Result<T, Status>) -> Result<Option<T>, Status> {
    match result {
        Err(status) if status.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}
