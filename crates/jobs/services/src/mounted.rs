//! The volume behind a service's mount, and where the cluster has it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use pontoon_cache::Cache;
use pontoon_controllers::volumes::{node_of_claim, records_named};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::docker_volumes::VolumeUse;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_UNNAMED_VOLUME, NAMESPACE_DEFAULT};
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::{absolute_path, only_node, volume_name};

/// The placeholder for the number of a replica.
pub const SLOT: &str = "{{.Task.Slot}}";
pub const ACCESS_MODE: &str = "access-mode";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Storage {
    /// One of Docker's volumes on a node's disk.
    Node,
    Claim,
    /// A share, a path of the host, or memory.
    Elsewhere,
}

/// The same name with another storage is another volume.
pub type VolumeId = (String, Storage);

/// A mount of a named volume.
#[derive(Clone, Debug)]
pub struct Mounted {
    /// The position of its container.
    pub container: usize,
    pub mount: TaskMount,
}

impl Mounted {
    pub fn all(spec: &AppService) -> Vec<Self> {
        let mut all = Vec::new();
        for (container, spec) in spec.configs().enumerate() {
            let volumes = spec.mounts.iter().filter(|mount| mount.is_volume());
            let named = volumes.filter(|mount| !mount.source.is_empty());
            all.extend(named.map(|mount| Self { container, mount: mount.clone() }));
        }
        all
    }

    /// One mount of each volume of these services.
    pub fn by_id<'s>(specs: impl IntoIterator<Item = &'s AppService>) -> BTreeMap<VolumeId, Self> {
        specs.into_iter().flat_map(Self::all).map(|volume| (volume.id(), volume)).collect()
    }

    pub fn id(&self) -> VolumeId {
        (self.name(), self.storage())
    }

    /// The name of the first replica's volume.
    pub fn name(&self) -> String {
        self.name_in("1")
    }

    pub fn name_in(&self, slot: &str) -> String {
        self.mount.source.replace(SLOT, slot)
    }

    pub fn path(&self) -> String {
        absolute_path(&self.mount.target)
    }

    pub fn storage(&self) -> Storage {
        let options = &self.mount.volume_options.driver_config.options;
        match self.mount.storage_class() {
            Some(_) => Storage::Claim,
            None if options.contains_key("device") => Storage::Elsewhere,
            None => Storage::Node,
        }
    }

    /// Whether it has its name from the stack, and not from the file.
    pub fn is_unnamed(&self) -> bool {
        self.mount.volume_options.labels.contains_key(LABEL_UNNAMED_VOLUME)
    }

    pub fn is_per_slot(&self) -> bool {
        self.mount.source.contains(SLOT)
    }

    /// Whether tasks share its files if, and only if, they are on the same node.
    pub fn is_shared_on_node(&self) -> bool {
        let mode = self.mount.volume_options.driver_config.options.get(ACCESS_MODE);
        self.storage() != Storage::Elsewhere
            && !self.mount.source.contains("{{")
            && mode.is_none_or(|mode| mode == "ReadWriteOnce")
    }

    /// The nodes that have it: none if it is not tied to a node, and `None` if it does not exist.
    pub fn nodes(&self, namespace: &str, cache: &Cache) -> Option<BTreeSet<String>> {
        self.nodes_in(self.storage(), namespace, cache)
    }

    /// Whether it is known to have no files. A node notices the first file within a minute.
    pub fn is_empty(&self, namespace: &str, cache: &Cache) -> bool {
        match self.storage() {
            Storage::Node => {
                let records = records_named(cache, &self.name());
                records.iter().all(|record| VolumeUse::of(record).bytes == Some(0))
            }
            Storage::Claim => self.nodes(namespace, cache).is_none(),
            Storage::Elsewhere => false,
        }
    }

    /// Whether it would be created, although another driver has a volume of its name.
    pub fn hides_namesake(&self, namespace: &str, cache: &Cache) -> bool {
        let other = match self.storage() {
            Storage::Node => Storage::Claim,
            Storage::Claim if namespace == NAMESPACE_DEFAULT => Storage::Node,
            _ => return false,
        };
        self.nodes(namespace, cache).is_none() && self.nodes_in(other, namespace, cache).is_some()
    }

    fn nodes_in(
        &self,
        storage: Storage,
        namespace: &str,
        cache: &Cache,
    ) -> Option<BTreeSet<String>> {
        match storage {
            Storage::Node => {
                let slots = 1..=if self.is_per_slot() { u32::MAX } else { 1 };
                let records =
                    slots.map(|slot| records_named(cache, &self.name_in(&slot.to_string())));
                let records = records.take_while(|records| !records.is_empty()).flatten();
                let nodes = records.filter_map(|record| only_node(&record).map(str::to_owned));
                Some(BTreeSet::from_iter(nodes)).filter(|nodes| !nodes.is_empty())
            }
            Storage::Claim => {
                let name = object_name(&self.mount.source);
                volume_name(cache.get::<PersistentVolumeClaim>(Some(namespace), &name)?)?;
                Some(
                    node_of_claim(cache, namespace, &name).map(str::to_owned).into_iter().collect(),
                )
            }
            Storage::Elsewhere => None,
        }
    }
}

pub fn constraints(spec: &AppService) -> &[String] {
    &spec.placement.constraints
}

/// The tasks of a service that have a node, and are not ending.
pub fn tasks(namespace: &str, spec: &AppService, cache: &Cache) -> Vec<Arc<Pod>> {
    let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), object_name(&spec.name))]);
    let pods = cache.pods_labelled(namespace, &labels);
    pods.filter(|pod| pod.is_active() && pod.node_name().is_some()).cloned().collect()
}
