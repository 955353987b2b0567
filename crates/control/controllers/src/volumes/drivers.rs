//! What the scheduler has to know about CSI drivers: which of them a pod needs, where they run, how
//! many more volumes they can have there, and where they have room for a new one.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment,
};
use pontoon_cache::Cache;
use pontoon_cache::relations::Relation;
use pontoon_model::pod_state::PodExt;
use pontoon_model::{csi, quantity, volumes};
use pontoon_scheduler::requirement::LabelMatcher;
use pontoon_scheduler::{DriverSlots, NodeDrivers, VolumeNeeds};

use super::{claim_ref, name_of};

/// Adds the drivers of the pod's inline volumes and claims.
pub(super) fn add_drivers(cache: &Cache, pod: &Pod, needs: &mut VolumeNeeds) {
    for driver in csi::inline_drivers(pod) {
        needs.drivers.entry(driver.to_owned()).or_default();
    }
    for (driver, claim) in claims_by_driver(cache, pod) {
        needs.drivers.entry(driver.to_owned()).or_default().insert(claim);
    }
}

/// The pod's claims that CSI drivers serve, each as `NAMESPACE/NAME` after its driver.
fn claims_by_driver<'c>(cache: &'c Cache, pod: &Pod) -> impl Iterator<Item = (&'c str, String)> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    volumes::claim_names(pod).filter_map(move |name| {
        let driver = driver_of(cache, cache.get::<PersistentVolumeClaim>(Some(namespace), &name)?)?;
        Some((driver, format!("{namespace}/{name}")))
    })
}

/// The driver that has the claim's volume, or will create it.
fn driver_of<'c>(cache: &'c Cache, claim: &PersistentVolumeClaim) -> Option<&'c str> {
    if let Some(volume) = volumes::volume_name(claim) {
        return Some(&csi::source(cache.get::<PersistentVolume>(None, volume)?)?.driver);
    }

    // Some provisioners make directories or NFS volumes, and need nothing on the node.
    let name = &cache.get::<StorageClass>(None, volumes::class_of_claim(claim)?)?.provisioner;
    let is_driver = cache.get::<CSIDriver>(None, name).is_some()
        || cache.related::<CSINode>(&Relation::Runs(name.clone())).next().is_some();
    is_driver.then_some(name.as_str())
}

/// Where these drivers run. A volume takes a slot while a pod on the node has it, and until it is
/// detached.
pub(super) fn on_nodes(cache: &Cache, drivers: &BTreeSet<&String>) -> NodeDrivers {
    let mut all = NodeDrivers::default();
    for driver in drivers {
        for node in cache.related::<CSINode>(&Relation::Runs((*driver).clone())) {
            let entry = node.spec.drivers.iter().find(|entry| entry.name == **driver);
            let limit = entry.and_then(|entry| entry.allocatable.as_ref()?.count);
            let limit = limit.and_then(|limit| usize::try_from(limit).ok());
            let (_, node) = name_of(&node.metadata);
            let used = limit.map(|_| used_slots(cache, &node, driver)).unwrap_or_default();
            all.entry(node).or_default().insert((*driver).clone(), DriverSlots { limit, used });
        }
    }
    all
}

fn used_slots(cache: &Cache, node: &str, driver: &str) -> BTreeSet<String> {
    let pods = cache.pods_on(node).filter(|pod| !pod.is_finished());
    let of_pods = pods.flat_map(|pod| claims_by_driver(cache, pod));
    let of_pods = of_pods.filter(|(own, _)| *own == driver).map(|(_, claim)| claim);

    let claim_of = |attachment: &VolumeAttachment| {
        let volume = attachment.spec.source.persistent_volume_name.as_ref()?;
        let owner = claim_ref(cache.get::<PersistentVolume>(None, volume)?)?;
        Some(format!("{}/{}", owner.namespace.as_ref()?, owner.name.as_ref()?))
    };
    let attached = cache.related::<VolumeAttachment>(&Relation::AttachedTo(node.to_owned()));
    let attached = attached.filter(|attachment| attachment.spec.attacher == driver);
    let attached = attached.filter_map(|one| claim_of(one).or_else(|| one.metadata.name.clone()));
    of_pods.chain(attached).collect()
}

/// The nodes for which the class has room for a volume of this size. `None` if its driver publishes
/// no capacity.
pub(super) fn places_with_room(
    cache: &Cache,
    class: &StorageClass,
    bytes: i64,
) -> Option<Vec<LabelMatcher>> {
    let driver = cache.get::<CSIDriver>(None, &class.provisioner)?;
    if driver.spec.storage_capacity != Some(true) {
        return None;
    }

    let place = |capacity: &CSIStorageCapacity| {
        let largest = capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref())?;
        let has_room = quantity::bytes(&largest.0).ok()? >= bytes;
        capacity.node_topology.as_ref().filter(|_| has_room).map(LabelMatcher::from)
    };
    let all =
        cache.related::<CSIStorageCapacity>(&Relation::CapacityOf(name_of(&class.metadata).1));
    Some(all.filter_map(|capacity| place(capacity)).collect())
}

/// Names a driver that the pod needs, and that runs nowhere.
#[must_use]
pub fn missing_driver(cache: &Cache, pod: &Pod) -> Option<String> {
    let of_claims = claims_by_driver(cache, pod).map(|(driver, _)| driver.to_owned());
    let mut drivers = csi::inline_drivers(pod).map(str::to_owned).chain(of_claims);
    let driver = drivers
        .find(|name| cache.related::<CSINode>(&Relation::Runs(name.clone())).next().is_none())?;
    Some(format!("No node runs the CSI driver {driver}: check the driver's pods."))
}
