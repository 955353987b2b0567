//! Refuses a specification with which a service would start without its data. Docker's API has no
//! field for consent, so that is the label [`LABEL_LEAVE_VOLUMES`]. `pontoon-stacks` has the tests.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cache::Cache;
use pontoon_controllers::volumes::{nodes_meeting, nodes_of_slots};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::docker_volumes::may_leave;
use pontoon_model::names::{LABEL_DOCKER_STACK, LABEL_LEAVE_VOLUMES};
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::absolute_path;

use crate::mounted::{Mounted, Storage, constraints, tasks};

/// The most losses that a refusal explains.
const EXPLAINED_MAX: usize = 3;
/// The tasks of further slots wait for their volumes, but cause no refusal.
const SLOTS_CHECKED_MAX: u64 = 10_000;

/// The item of the label that accepts a loss, and what would happen.
type Loss = (String, String);

/// `old` is the service as it is now, if it exists.
///
/// # Errors
/// 409, with what would be left, how to keep it, and the label that accepts it.
pub fn check(
    namespace: &str,
    old: Option<&AppService>,
    new: &AppService,
    cache: &Cache,
) -> DockerResult<()> {
    let change = Change { namespace, old, new, cache };
    let all = [change.replaced(), change.unbound(), change.hidden(), change.out_of_reach()];
    let losses = BTreeMap::from_iter(all.concat());
    let refused = losses.iter().filter(|(item, _)| !may_leave(&new.labels, item));
    let texts = Vec::from_iter(refused.map(|(_, text)| text.as_str()).take(EXPLAINED_MAX));
    if texts.is_empty() {
        return Ok(());
    }

    let texts = texts.join(". It ");
    Err(DockerError::conflict(format!(
        "the service {} {texts}. To accept this, give the service the label \
         {LABEL_LEAVE_VOLUMES}={}",
        new.name,
        Vec::from_iter(losses.into_keys()).join(",")
    )))
}

/// The volumes of a service's replicas that are on nodes which its constraints exclude, each as
/// `VOLUME@NODE`.
pub fn excluded_volumes(spec: &AppService, cache: &Cache) -> BTreeSet<String> {
    let (volumes, mut excluded) = (volumes_of(spec), BTreeSet::new());
    if constraints(spec).is_empty() || volumes.is_empty() {
        return excluded;
    }

    let (service, allowed) = (object_name(&spec.name), nodes_meeting(cache, constraints(spec)));
    let replicas = spec.mode.tasks_at_once().map_or(0, |count| count.max(1));
    let is_own = |slot: &str| {
        let number = slot.rsplit_once('.').filter(|(name, _)| *name == service);
        number
            .and_then(|(_, number)| number.parse::<u64>().ok())
            .is_some_and(|number| number <= replicas)
    };

    for volume in volumes.iter().filter(|volume| volume.storage() == Storage::Node) {
        let count = if volume.is_per_slot() { replicas.min(SLOTS_CHECKED_MAX) } else { 1 };
        for name in (1..=count).map(|number| volume.name_in(&number.to_string())) {
            let mut slots = nodes_of_slots(cache, &name);
            slots.retain(|slot, node| {
                is_own(slot) && !allowed.contains(node) && cache.node(node).is_some()
            });
            excluded.extend(slots.values().map(|node| format!("{name}@{node}")));
        }
    }
    excluded
}

/// How to take a volume along to new constraints. It moves only to a node that its tasks may use.
pub fn advice_to_move(
    volume: &str,
    old: Option<&AppService>,
    new: &AppService,
    cache: &Cache,
) -> String {
    let nodes = |spec: &AppService| nodes_meeting(cache, constraints(spec));
    let is_pinned = old.is_some_and(|old| nodes(old).is_disjoint(&nodes(new)));
    let release = if is_pinned { "remove the old constraints, then " } else { "" };
    format!("first {release}run `pontoon volume move {volume} NODE`")
}

/// What a service would do after a change of this volume's driver, and how to convert the volume.
pub fn describe_new_driver(volume: &Mounted) -> String {
    let (name, path) = (volume.name(), volume.path());
    format!(
        "would start without its data at {path}, because changing the driver makes {name} a new \
         volume. To keep the data, keep the current driver. To migrate the data instead, export \
         it with `pontoon volume export {name} --file FILE`, accept this change, and run `pontoon \
         volume restore {name} FILE`"
    )
}

/// The path of the host, or the share, in which a mount keeps what is written to it.
pub fn outside_source(mount: &TaskMount) -> Option<&String> {
    let device = mount.volume_options.driver_config.options.get("device");
    match mount.r#type.as_str() {
        _ if mount.read_only => None,
        "bind" => Some(&mount.source),
        _ => device.filter(|device| *device != "tmpfs"),
    }
}

fn volumes_of(spec: &AppService) -> Vec<Mounted> {
    let mut volumes = Mounted::all(spec);
    for Mounted { mount, .. } in &mut volumes {
        mount.source = mount.source.replace("{{.Service.Name}}", &spec.name);
    }
    volumes
}

/// The volume that a service mounts at this path of one of its containers.
fn volume_at(spec: &AppService, container: usize, path: &str) -> Option<Mounted> {
    let mut volumes = volumes_of(spec).into_iter();
    volumes.find(|volume| volume.container == container && volume.path() == path)
}

/// The same for a mount of any type.
fn mount_at(spec: &AppService, container: usize, path: &str) -> Option<TaskMount> {
    let container = spec.configs().nth(container)?;
    container.mounts.iter().find(|mount| absolute_path(&mount.target) == path).cloned()
}

/// Consent to a new driver does not cover later changes of the new volume, which has the same name.
fn new_driver(volume: &Mounted) -> Loss {
    (format!("{}:driver", volume.name()), describe_new_driver(volume))
}

struct Change<'c> {
    namespace: &'c str,
    old: Option<&'c AppService>,
    new: &'c AppService,
    cache: &'c Cache,
}

impl Change<'_> {
    fn nodes(&self, volume: &Mounted) -> Option<BTreeSet<String>> {
        volume.nodes(self.namespace, self.cache)
    }

    fn was_mounted(&self, volume: &Mounted) -> bool {
        self.old.into_iter().flat_map(volumes_of).any(|old| old.id() == volume.id())
    }

    /// Whether somebody has prepared a volume for tasks on these nodes.
    fn is_prepared(&self, volume: &Mounted, nodes: &BTreeSet<String>) -> bool {
        let is_there = match volume.storage() {
            Storage::Node => self.nodes(volume).is_some_and(|own| own.is_superset(nodes)),
            Storage::Claim => true,
            Storage::Elsewhere => self.was_mounted(volume),
        };
        is_there && !volume.is_empty(self.namespace, self.cache)
    }

    /// The volumes whose paths get something else, or nothing.
    fn replaced(&self) -> Vec<Loss> {
        let loss = |volume: Mounted| {
            let (name, path) = (volume.name(), volume.path());
            // No record is found by a name that depends on the node.
            let nodes =
                self.nodes(&volume).or_else(|| name.contains("{{.Node.").then(BTreeSet::new))?;
            let is_meant = match volume_at(self.new, volume.container, &path) {
                Some(new) if new.id() == volume.id() => true,
                Some(new) if new.name() == name && new.storage() != Storage::Elsewhere => {
                    return Some(new_driver(&new));
                }
                Some(new) => self.is_prepared(&new, &nodes),
                None if volume.mount.read_only => true,
                None => self.is_removal(&volume),
            };

            let text = format!(
                "would start without its data at {path}. The data stays in the volume {name}. To \
                 switch volumes, first mount the new volume at another path, and copy the files \
                 into it"
            );
            (!is_meant).then_some((name, text))
        };
        self.old.into_iter().flat_map(volumes_of).filter_map(loss).collect()
    }

    /// Whether a path that has no volume any more has evidently lost it on purpose.
    fn is_removal(&self, volume: &Mounted) -> bool {
        let had_mount = |new: Mounted| {
            self.old.and_then(|old| mount_at(old, new.container, &new.path())).is_some()
        };
        let elsewhere = volumes_of(self.new).into_iter().find(|new| new.id() == volume.id());
        // `--mount-rm` says what it does, but a line of a file can get lost.
        let is_explicit = !self.new.labels.contains_key(LABEL_DOCKER_STACK);

        // A volume that got its files at this path may now take the place of their origin.
        mount_at(self.new, volume.container, &volume.path()).is_none()
            && elsewhere.map_or(is_explicit, had_mount)
    }

    /// The paths of the host, and the shares, whose place something empty would take.
    fn unbound(&self) -> Vec<Loss> {
        let loss = |container: usize, former: &TaskMount| {
            let (source, path) = (outside_source(former)?, absolute_path(&former.target));
            let new = mount_at(self.new, container, &path)?;
            if new.read_only || outside_source(&new).is_some() {
                return None;
            }

            let tasks = tasks(self.namespace, self.new, self.cache);
            let nodes =
                tasks.iter().filter_map(|task| task.node_name().map(str::to_owned)).collect();
            let volume = volume_at(self.new, container, &path);
            let text = format!(
                "would start without its data at {path}. The data stays in {source}; first mount a \
                 volume at another path, and copy the files into it"
            );
            volume.is_none_or(|new| !self.is_prepared(&new, &nodes)).then(|| (source.clone(), text))
        };

        let mut losses = Vec::new();
        for (position, container) in self.old.iter().flat_map(|old| old.configs()).enumerate() {
            losses.extend(container.mounts.iter().filter_map(|mount| loss(position, mount)));
        }
        losses
    }

    /// The volumes that get another driver, also after their service was removed.
    fn hidden(&self) -> Vec<Loss> {
        let added = volumes_of(self.new).into_iter().filter(|volume| !self.was_mounted(volume));
        let hiding = added.filter(|volume| volume.hides_namesake(self.namespace, self.cache));
        hiding.map(|volume| new_driver(&volume)).collect()
    }

    /// The volumes from which new constraints would keep their tasks.
    fn out_of_reach(&self) -> Vec<Loss> {
        let is_free = self.new.options.waits_for_node == Some(false);
        if is_free || self.old.is_some_and(|old| constraints(old) == constraints(self.new)) {
            return Vec::new();
        }

        let loss = |volume: String| {
            let advice = advice_to_move(&volume, self.old, self.new, self.cache);
            let text = format!(
                "has placement constraints that exclude the node with its volume {volume}; \
                 {advice}"
            );
            (volume, text)
        };
        let excluded = match self.new.mode.replicated_job {
            Some(_) => self.excluded_from_job(),
            None => excluded_volumes(self.new, self.cache),
        };
        excluded.into_iter().map(loss).collect()
    }

    /// A job has no slots, so any node with its volume will do.
    fn excluded_from_job(&self) -> BTreeSet<String> {
        let allowed = nodes_meeting(self.cache, constraints(self.new));
        let excluded = |volume: Mounted| {
            let nodes = self.nodes(&volume).filter(|nodes| nodes.is_disjoint(&allowed))?;
            Some(format!("{}@{}", volume.name(), nodes.first()?))
        };

        let is_kept =
            |volume: &Mounted| volume.storage() == Storage::Node && self.was_mounted(volume);
        volumes_of(self.new).into_iter().filter(is_kept).filter_map(excluded).collect()
    }
}
