//! Makes a claim and a PersistentVolume for the data of a deleted volume. The data is in place
//! before an object names it, so no pod starts without it.

use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_apiserver::WriteOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::why_pods_avoid;
use pontoon_data_wire::ClaimName;
use pontoon_model::names::PROVISIONER_LOCAL;
use pontoon_model::replicated::is_replicated_class;
use pontoon_model::resource::{NAMESPACES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use pontoon_model::volumes::class_of_claim;
use pontoon_mounts::deleted::FormerClaim;
use serde_json::{Value, json};
use uuid::Uuid;

use super::undelete::Undelete;
use crate::claims::{Claims, reference};
use crate::coordinator::named::shown_name;
use crate::replication::{FormerData, ReplicatedVolumes};
use crate::restore::awaited::keep_on_node;

impl Undelete<'_> {
    /// A claim that waits for its first volume gets the data. Otherwise the claim is created.
    pub(super) async fn create_claim(
        &mut self,
        mut former: FormerClaim,
        typed: &str,
        new_name: Option<&str>,
    ) -> Result<(), RpcError> {
        let (coordinator, node) = (self.coordinator, self.found.node.clone());
        if let Some(name) = new_name {
            // Helm and stacks would take a second claim with the same metadata for their own.
            let (labels, annotations) = Default::default();
            former = FormerClaim { name: name.to_owned(), labels, annotations, ..former };
        }
        let namespace = self.found.volume.namespace.clone();
        let claim = ClaimName { namespace, name: former.name.clone() };
        let name = format!("pvc-{}", Uuid::new_v4());

        self.ensure_namespace().await?;
        let (wanted, new_claim) = match coordinator.claim(&claim).await? {
            Some(other)
                if new_name.is_none() && claim.name != typed && shown_name(&other) != typed =>
            {
                let advice = "--as NAME makes another volume";
                return Err(RpcError::conflict(format!("{claim} is not {typed}; {advice}")));
            }
            Some(waiting) => (waiting, None),
            None => {
                let new = new_claim(&former, &name);
                (self.try_claim(new.clone()).await?, Some(new))
            }
        };
        let is_replicated = self.check_class(&wanted)? || self.found.volume.kind.is_image();

        self.fetch(&claim, &name, &node).await?;
        let mut volume = new_volume(&name, &claim, &wanted, &node);
        volume["spec"]["local"]["path"] = json!(self.place(&claim, &name, &node).await?);

        (self.report)(format!("creating {claim}"));
        let objects = &coordinator.objects;
        objects.create(PERSISTENT_VOLUMES, None, volume, &WriteOptions::default()).await?;
        Claims::new(coordinator).bind(&claim, &name, new_claim).await?;
        let as_before = |volume: &mut Value| {
            volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
            Ok(())
        };
        coordinator.view.apply_written(objects.relocate_volume(&name, as_before).await?);

        if is_replicated {
            self.replicate(&claim).await;
        }
        let why = why_pods_avoid(&coordinator.view.read(), &node, &claim.namespace, &claim.name);
        self.warnings.extend(why.map(|why| {
            format!("its pods cannot start on node {node}: {why}; see `pontoon volume move`")
        }));
        Ok(())
    }

    async fn ensure_namespace(&mut self) -> Result<(), RpcError> {
        let (objects, name) = (&self.coordinator.objects, &self.found.volume.namespace);
        match objects.get_as::<Namespace>(None, name).await {
            Err(status) if status.is_not_found() => {}
            found => return Ok(found.map(drop)?),
        }

        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        objects.create(NAMESPACES, None, namespace, &WriteOptions::default()).await?;
        self.warnings.push(format!(
            "created the namespace {name}; its previous labels and objects were not restored"
        ));
        Ok(())
    }

    /// A dry run, so that a quota or a wrong name shows before the data is touched.
    async fn try_claim(&self, claim: Value) -> Result<PersistentVolumeClaim, RpcError> {
        let (objects, namespace) =
            (&self.coordinator.objects, self.found.volume.namespace.as_str());
        let dry_run = WriteOptions { dry_run: true, ..WriteOptions::default() };
        let checked = objects.create(PERSISTENT_VOLUME_CLAIMS, Some(namespace), claim, &dry_run);
        checked.await?.typed().map_err(|error| RpcError::internal(&error))
    }

    /// Fails if a claim wants a driver's storage. Returns whether it wants a replicated volume.
    fn check_class(&self, claim: &PersistentVolumeClaim) -> Result<bool, RpcError> {
        let (cache, name) =
            (self.coordinator.view.read(), class_of_claim(claim).unwrap_or_default());
        match cache.get::<StorageClass>(None, name) {
            Some(class) if class.provisioner != PROVISIONER_LOCAL => {
                Err(RpcError::conflict(format!(
                    "the claim's StorageClass {name:?} doesn't store data on the nodes' disks; use \
                     --as NAME to recover the data into a separate volume"
                )))
            }
            class => Ok(class.is_some_and(|class| is_replicated_class(class))),
        }
    }

    async fn replicate(&mut self, claim: &ClaimName) {
        let converted = ReplicatedVolumes::new(self.coordinator).convert(
            claim,
            true,
            FormerData::Deleted,
            self.report,
        );
        if let Err(RpcError { message, .. }) = converted.await {
            let until = format!("until `pontoon volume replicate {}` succeeds", claim.name);
            self.warnings.push(format!("the volume has one copy {until}: {message}"));
        }
    }
}

fn new_claim(former: &FormerClaim, volume: &str) -> Value {
    let FormerClaim { name, class, size, access_modes, labels, annotations } = former;
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "labels": labels, "annotations": annotations},
        "spec": {
            "accessModes": access_modes,
            "resources": {"requests": {"storage": size}},
            "storageClassName": class,
            "volumeName": volume,
        },
    })
}

/// The volume retains its data at first, because it is deleted if the claim gets another volume.
fn new_volume(name: &str, claim: &ClaimName, wanted: &PersistentVolumeClaim, node: &str) -> Value {
    let spec = json!(wanted.spec);
    let mut volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
        "spec": {
            "accessModes": spec["accessModes"],
            "capacity": {"storage": spec["resources"]["requests"]["storage"]},
            "claimRef": reference(claim),
            "persistentVolumeReclaimPolicy": "Retain",
            "storageClassName": class_of_claim(wanted).unwrap_or_default(),
        },
    });
    keep_on_node(&mut volume, node);
    volume
}
