//! Refuses a specification with which a service would start without its data. Docker's API has no
//! field for consent, so that is the label [`LABEL_LEAVE_VOLUMES`]. `pontoon-stacks` has the tests.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cache::Cache;
use pontoon_controllers::volumes::{nodes_meeting, nodes_of_slots, record_on};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::{DockerServiceSpec, LABEL_WAIT_FOR_NODE, TaskMount};
use pontoon_model::docker_volumes::{VolumeUse, may_leave};
use pontoon_model::names::{LABEL_DOCKER_STACK, LABEL_LEAVE_VOLUMES};
use pontoon_model::settings::VOLUME_GUARD;
use pontoon_model::volumes::absolute_path;

use crate::mounted::{Mounted, Storage, constraints};

/// The most losses that a refusal explains.
const EXPLAINED_MAX: usize = 3;

/// The item of the label that accepts a loss, and what would happen.
type Loss = (String, String);

/// `old` is the service as it is now, if it exists.
///
/// # Errors
/// 409, with what would be left, how to keep it, and the label that accepts it.
pub fn check(
    namespace: &str,
    old: Option<&DockerServiceSpec>,
    new: &DockerServiceSpec,
    cache: &Cache,
) -> DockerResult<()> {
    if !VOLUME_GUARD.is_on(cache.setting_annotations()) {
        return Ok(());
    }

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
pub fn excluded_volumes(spec: &DockerServiceSpec, cache: &Cache) -> BTreeSet<String> {
    let (volumes, mut excluded) = (volumes_of(spec), BTreeSet::new());
    if constraints(spec).is_empty() || volumes.is_empty() {
        return excluded;
    }

    let (service, allowed) = (object_name(&spec.name), nodes_meeting(cache, constraints(spec)));
    let replicas = spec.mode.tasks_at_once().map_or(0, |count| count.max(1));
    let is_excluded = |node: &String| !allowed.contains(node) && cache.node(node).is_some();
    for volume in volumes.iter().filter(|volume| volume.storage() == Storage::Node) {
        let mut slots = nodes_of_slots(cache, &volume.name());
        for number in 1..=replicas {
            let name = volume.name_in(&number.to_string());
            if volume.is_per_slot() {
                slots = nodes_of_slots(cache, &name);
            }
            let Some(node) = slots.get(&format!("{service}.{number}")) else { break };
            excluded.extend(is_excluded(node).then(|| format!("{name}@{node}")));
        }
    }
    excluded
}

/// How to take a volume along to new constraints. It moves only to a node that its tasks may use.
pub fn advice_to_move(
    volume: &str,
    old: Option<&DockerServiceSpec>,
    new: &DockerServiceSpec,
    cache: &Cache,
) -> String {
    let nodes = |spec: &DockerServiceSpec| nodes_meeting(cache, constraints(spec));
    let is_pinned = old.is_some_and(|old| nodes(old).is_disjoint(&nodes(new)));
    let release = if is_pinned { "remove the old constraints, then " } else { "" };
    format!("first {release}run `pontoon volume move {volume} NODE`")
}

/// What a service would do after a change of this volume's driver, and how to convert the volume.
pub fn describe_new_driver(volume: &Mounted) -> String {
    let (name, path) = (volume.name(), volume.path());
    format!(
        "would start without its data at {path}, because another driver makes {name} another \
         volume; leave the driver as it is, or save the data with `pontoon volume export {name} \
         --file FILE`, accept this, and load it with `pontoon volume restore {name} FILE`"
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

fn volumes_of(spec: &DockerServiceSpec) -> Vec<Mounted> {
    let mut volumes = Mounted::all(spec);
    for Mounted { mount, .. } in &mut volumes {
        mount.source = mount.source.replace("{{.Service.Name}}", &spec.name);
    }
    volumes
}

/// What a service mounts in the place that a volume has in another version.
fn mount_at(spec: &DockerServiceSpec, volume: &Mounted) -> Option<TaskMount> {
    let container = spec.containers().into_iter().nth(volume.container)?;
    container.mounts.into_iter().find(|mount| absolute_path(&mount.target) == volume.path())
}

struct Change<'c> {
    namespace: &'c str,
    old: Option<&'c DockerServiceSpec>,
    new: &'c DockerServiceSpec,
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
    fn has_files(&self, volume: &Mounted, nodes: &BTreeSet<String>) -> bool {
        let is_filled = |node: &String| {
            let record = record_on(self.cache, node, &volume.name());
            record.is_some_and(|record| VolumeUse::of(&record).bytes != Some(0))
        };
        self.nodes(volume).is_some()
            && (volume.storage() == Storage::Claim || nodes.iter().all(is_filled))
    }

    /// The volumes whose paths get something else.
    fn replaced(&self) -> Vec<Loss> {
        let new = volumes_of(self.new);
        let loss = |volume: Mounted| {
            let (name, path, nodes) = (volume.name(), volume.path(), self.nodes(&volume)?);
            let successor =
                new.iter().find(|new| new.container == volume.container && new.path() == path);
            let is_meant = match successor {
                Some(successor) => self.was_mounted(successor) || self.has_files(successor, &nodes),
                None if volume.mount.read_only => true,
                None if mount_at(self.new, &volume).is_some() => false,
                // `--mount-rm` says what it does, but a line of a file can get lost.
                None => {
                    !self.new.labels.contains_key(LABEL_DOCKER_STACK)
                        || new.iter().any(|new| new.id() == volume.id())
                }
            };

            let text = format!(
                "would start without its data at {path}, which stays in the volume {name}; keep \
                 that mount, or first mount its successor at another path, and copy the files"
            );
            (!is_meant).then_some((name, text))
        };
        self.old.into_iter().flat_map(volumes_of).filter_map(loss).collect()
    }

    /// The paths of the host, and the shares, in whose place a volume would be created.
    fn unbound(&self) -> Vec<Loss> {
        let loss = |volume: Mounted| {
            let former = mount_at(self.old?, &volume)?;
            let (source, name, path) = (outside_source(&former)?, volume.name(), volume.path());

            let is_empty = volume.storage() != Storage::Elsewhere && self.nodes(&volume).is_none();
            let text = format!(
                "would start with the empty volume {name} at {path}, while its data stays in \
                 {source}; first mount the volume at another path, and copy the files"
            );
            is_empty.then(|| (source.clone(), text))
        };
        volumes_of(self.new).into_iter().filter_map(loss).collect()
    }

    /// The volumes that get another driver, also after their service was removed.
    fn hidden(&self) -> Vec<Loss> {
        let added = volumes_of(self.new).into_iter().filter(|volume| !self.was_mounted(volume));
        let hiding = added.filter(|volume| volume.hides_namesake(self.namespace, self.cache));
        hiding.map(|volume| (volume.name(), describe_new_driver(&volume))).collect()
    }

    /// The volumes from which new constraints would keep their tasks.
    fn out_of_reach(&self) -> Vec<Loss> {
        let is_free =
            self.new.labels.get(LABEL_WAIT_FOR_NODE).is_some_and(|waits| waits == "false");
        if is_free || self.old.is_some_and(|old| constraints(old) == constraints(self.new)) {
            return Vec::new();
        }

        let loss = |volume: String| {
            let advice = advice_to_move(&volume, self.old, self.new, self.cache);
            let text = format!("has constraints that keep it from its volume {volume}; {advice}");
            (volume, text)
        };
        excluded_volumes(self.new, self.cache).into_iter().map(loss).collect()
    }
}
