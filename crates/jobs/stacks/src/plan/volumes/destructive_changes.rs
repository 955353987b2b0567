//! Finds the data that a deployment would leave behind.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_controllers::volumes::nodes_meeting;
use pontoon_docker_types::app::AppService;
use pontoon_image::{ImageConfig, ImageReference};
use pontoon_model::names::{LABEL_LEAVE_VOLUMES, LABEL_PROJECT_PATH};
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::build_prefix;
use pontoon_model::volumes::absolute_path;
use pontoon_services::left_data::{
    advice_to_move, describe_new_driver, excluded_volumes, outside_source,
};
use pontoon_services::mounted::{Mounted, Storage, constraints, tasks};
use pontoon_stack_types::plan::DestructiveChange;

use super::unnamed::{Naming, is_ephemeral, is_of_image};
use super::{ImageConfigs, groups, on_nodes};
use crate::shared::lines::list;
use crate::shared::workloads::present_specs;

/// The name of a volume, and what would happen to it.
type Finding = (String, String);

struct Comparison<'c> {
    desired: &'c DesiredStack,
    cache: &'c Cache,
    /// The desired services, with names for their unnamed volumes.
    services: Vec<DesiredService>,
    /// What each of them is now.
    predecessors: Vec<Option<&'c AppService>>,
}

/// At most one destructive change for each volume.
pub(crate) fn find(
    desired: &DesiredStack,
    present: &[AppService],
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let predecessors =
        desired.services.iter().map(|service| predecessor(desired, service, present));
    let predecessors = Vec::from_iter(predecessors);
    let services = desired.services.iter().zip(&predecessors);
    let services = services.map(|(service, old)| with_names(desired, service, *old)).collect();
    let comparison = Comparison { desired, cache, services, predecessors };

    let mut findings = BTreeMap::new();
    for group in groups::find(&comparison.services) {
        findings.extend(comparison.apart(&group.members));
    }
    for (service, old) in comparison.services.iter().zip(&comparison.predecessors) {
        findings.extend(out_of_reach(&desired.name.namespace, service, *old, cache));
    }
    for old in present {
        let namesake = desired.services.iter().find(|new| new.spec.name == old.name);
        let successors =
            namesake.map_or_else(|| renamed_to(desired, old, present), |new| vec![new]);
        findings.extend(comparison.dropped_by_all(&successors, old));
    }
    for (service, old) in comparison.services.iter().zip(&comparison.predecessors) {
        findings.extend(comparison.hidden(service, *old));
    }
    findings
        .into_iter()
        .map(|(name, text)| DestructiveChange::new(format!("volume={name}"), text))
        .collect()
}

/// Lets tasks leave the volumes from which new constraints keep them. Without the label they would
/// wait, although a deployment only begins once that destructive change is accepted.
pub(crate) fn release_nodes(desired: &mut DesiredStack, is_way_back: bool, cache: &Cache) {
    let present = present_specs(desired, cache);
    for service in &mut desired.services {
        let old = present.iter().find(|old| old.name == service.spec.name);
        // Nobody has accepted a way back, so it may only return to what the failure has left.
        if is_way_back && !old.is_some_and(|old| old.labels.contains_key(LABEL_LEAVE_VOLUMES)) {
            continue;
        }

        let mut items = Vec::from_iter(excluded_volumes(&service.spec, cache));
        if items.is_empty() || out_of_reach(&desired.name.namespace, service, old, cache).is_empty()
        {
            continue;
        }

        items.extend(service.spec.labels.remove(LABEL_LEAVE_VOLUMES));
        service.spec.labels.insert(LABEL_LEAVE_VOLUMES.to_owned(), items.join(","));
    }
}

/// The volumes from whose nodes the constraints of a service would newly keep its tasks.
fn out_of_reach(
    namespace: &str,
    service: &DesiredService,
    old: Option<&AppService>,
    cache: &Cache,
) -> Vec<Finding> {
    let spec = &service.spec;
    if constraints(spec).is_empty() || spec.mode.tasks_at_once().is_none() {
        return Vec::new();
    }
    let allowed = nodes_meeting(cache, constraints(spec));
    let settled = Mounted::by_id(old.filter(|old| constraints(old) == constraints(spec)));
    let tasks = tasks(namespace, spec, cache);
    let has_task = |node: &String| tasks.iter().any(|task| task.node_name() == Some(node));

    let finding = |volume: Mounted| {
        // A task waits for its claim, or the claim follows it.
        let nodes = volume.nodes(namespace, cache).filter(|_| volume.storage() == Storage::Node)?;
        let away = &nodes - &allowed;
        let is_left = !allowed.is_empty() && (away == nodes || away.iter().any(has_task));
        let (name, user, place) = (volume.name(), &service.name, on_nodes(&away));
        let text = format!(
            "the placement constraints of {user} would start it on a node without its volume \
             {name}. The volume is {place}; {}",
            advice_to_move(&name, old, spec, cache)
        );
        (is_left && !settled.contains_key(&volume.id())).then_some((name, text))
    };
    Mounted::all(spec).into_iter().filter_map(finding).collect()
}

/// The service of the same name, or else the one that only this service can be a new name of.
fn predecessor<'p>(
    desired: &DesiredStack,
    service: &DesiredService,
    present: &'p [AppService],
) -> Option<&'p AppService> {
    let is_renamed = |old: &&AppService| renamed_to(desired, old, present) == [service];
    let namesake = present.iter().find(|old| old.name == service.spec.name);
    namesake.or_else(|| present.iter().find(is_renamed))
}

/// The added services that have the image of `old`, if that is removed.
fn renamed_to<'d>(
    desired: &'d DesiredStack,
    old: &AppService,
    present: &[AppService],
) -> Vec<&'d DesiredService> {
    if desired.declared.contains(&old.name) {
        return Vec::new();
    }

    // A built image is named after its service.
    let built = build_prefix(&desired.name.namespace, &desired.name.name);
    let repository = |spec: &AppService| match &spec.container.config.image {
        image if image.starts_with(&built) => Some(built.clone()),
        image => image.parse::<ImageReference>().ok().map(|image| image.name()),
    };
    let is_added = |new: &&DesiredService| present.iter().all(|spec| spec.name != new.spec.name);
    let added = desired.services.iter().filter(is_added);
    added.filter(|new| repository(&new.spec) == repository(old)).collect()
}

/// Assumes that the service's image has the `VOLUME`s of its predecessor.
fn with_names(
    desired: &DesiredStack,
    service: &DesiredService,
    present: Option<&AppService>,
) -> DesiredService {
    let volumes = present.into_iter().flat_map(Mounted::all);
    let volumes = volumes.filter(|volume| volume.container == 0 && is_of_image(volume));
    let volumes = volumes.map(|volume| volume.path()).collect();
    let image = service.spec.container.config.image.clone();
    let configs = &ImageConfigs::from([(image, ImageConfig { volumes, ..ImageConfig::default() })]);

    let naming = Naming { stack: &desired.name, configs, present, is_way_back: false };
    DesiredService { spec: naming.apply(service).0, ..service.clone() }
}

/// Whether two versions of a service have the same image, command, variables and files.
pub(crate) fn has_same_program(old: &AppService, new: &AppService) -> bool {
    let program = |spec: &AppService| {
        let labels = [spec.marks.image.clone(), spec.container.variables_secret.clone()];
        let container = spec.container.config.clone();
        let secrets = container.secrets.iter().map(|secret| secret.secret_name.clone());
        let configs = container.configs.iter().map(|config| config.config_name.clone());
        let settings = BTreeSet::from_iter(secrets.chain(configs).chain(container.env));
        (labels, container.command, container.args, settings)
    };
    program(old) == program(new)
}

pub(crate) fn has_copy_at(service: &AppService, target: &str) -> bool {
    service.containers().any(|container| {
        container.directories.iter().any(|directory| directory.target == target)
            || container.config.secrets.iter().any(|secret| secret.file.name == target)
    })
}

impl Comparison<'_> {
    fn nodes(&self, volume: &Mounted) -> Option<BTreeSet<String>> {
        volume.nodes(&self.desired.name.namespace, self.cache)
    }

    /// The volumes of a service that none of its possible successors keeps.
    fn dropped_by_all(&self, successors: &[&DesiredService], old: &AppService) -> Vec<Finding> {
        let successors = successors.iter().map(|new| with_names(self.desired, new, Some(old)));
        let mut by_successor = successors.map(|new| self.dropped(&new, old));

        let mut common = by_successor.next().unwrap_or_default();
        for findings in by_successor {
            common.retain(|(name, _)| findings.iter().any(|(other, _)| other == name));
        }
        common
    }

    /// Whether a reader would get the project's files in place of those that another service wrote.
    fn gets_stale_copy(&self, volume: &Mounted, reader: &AppService) -> bool {
        let writes = |service: &AppService| {
            service.mounts().any(|it| it.source == volume.mount.source && !it.read_only)
        };
        has_copy_at(reader, &volume.mount.target)
            && volume.mount.volume_options.labels.contains_key(LABEL_PROJECT_PATH)
            && present_specs(self.desired, self.cache).iter().any(writes)
    }

    /// The volumes that a service loses, unless it has filled the one in their place.
    fn dropped(&self, service: &DesiredService, old: &AppService) -> Vec<Finding> {
        let new = Mounted::all(&service.spec);
        let finding = |volume: Mounted| {
            let (name, path, user) = (volume.name(), volume.path(), &service.name);
            let container = service.spec.configs().nth(volume.container)?;
            let successor =
                new.iter().find(|new| new.container == volume.container && new.path() == path);
            let project_path = volume.mount.volume_options.labels.get(LABEL_PROJECT_PATH);
            let is_meant = match successor {
                // The files of a project's path are in a subdirectory of its volume.
                Some(successor) if successor.id() == volume.id() => {
                    project_path.is_none()
                        || successor.mount.volume_options.subpath
                            == volume.mount.volume_options.subpath
                }
                Some(successor) => {
                    Mounted::by_id([old]).contains_key(&successor.id())
                        && !successor.is_empty(&self.desired.name.namespace, self.cache)
                }
                None if volume.is_unnamed() => is_ephemeral(container, None, &path),
                None => volume.mount.read_only && !self.gets_stale_copy(&volume, &service.spec),
            };
            // At another path, only a changed program would find the files.
            let is_moved = new.iter().any(|new| new.id() == volume.id());
            if is_meant || (is_moved && !has_same_program(old, &service.spec)) {
                return None;
            }

            let place = format!("{name} {}", on_nodes(&self.nodes(&volume)?));
            if let Some(key) = project_path {
                let change = match has_copy_at(&service.spec, &volume.mount.target) {
                    true => "would get a read-only copy of the project's files",
                    false => "would start without its data",
                };
                let text = format!(
                    "{user} {change} at {path}. Data written to ./{key} stays in the volume {}; to \
                     keep using that data, restore the previous mounts",
                    place.trim()
                );
                return Some((name, text));
            }
            let has_one = old.mode.tasks_at_once() == Some(1);
            let source = if has_one { &name } else { &volume.mount.source };
            let advice = match successor {
                Some(new) if new.name() == name => "keep the current driver".to_owned(),
                _ => match source.strip_prefix(&format!("{}_", self.desired.name.name)) {
                    Some(own) if !own.contains("{{") => format!("mount {own}:{path}"),
                    _ => format!("mount a volume with `name: {source}` there"),
                },
            };
            let text = format!(
                "{user} would start without its data at {path}. The data stays in the volume {}; \
                 to keep using it, {advice}",
                place.trim()
            );
            Some((name, text))
        };
        Mounted::all(old)
            .into_iter()
            .filter_map(finding)
            .chain(self.unbound(service, old))
            .collect()
    }

    /// The new volumes that take the place of a writable path of the host, or of a share.
    fn unbound(&self, service: &DesiredService, old: &AppService) -> Vec<Finding> {
        let finding = |volume: Mounted| {
            let (name, path, user) = (volume.name(), volume.path(), &service.name);
            let mut mounts = old.configs().nth(volume.container)?.mounts.iter();
            let source =
                outside_source(mounts.find(|mount| absolute_path(&mount.target) == path)?)?;

            let is_empty = volume.is_empty(&self.desired.name.namespace, self.cache);
            let text = format!(
                "{user} would start with the empty volume {name} at {path}. The data stays in \
                 {source}; first mount the volume at another path, and copy the files into it"
            );
            is_empty.then_some((name, text))
        };
        Mounted::all(&service.spec).into_iter().filter_map(finding).collect()
    }

    /// The volumes that get another driver, also after their service or stack was removed.
    fn hidden(&self, service: &DesiredService, old: Option<&AppService>) -> Vec<Finding> {
        let former = Mounted::by_id(old);
        let mut volumes = Mounted::all(&service.spec);
        volumes.retain(|volume| {
            !former.contains_key(&volume.id())
                && volume.hides_namesake(&self.desired.name.namespace, self.cache)
        });

        let text = |volume: &Mounted| format!("{} {}", service.name, describe_new_driver(volume));
        volumes.iter().map(|volume| (volume.name(), text(volume))).collect()
    }

    /// A new mount that links these services, although their data keeps them on different nodes.
    fn apart(&self, members: &[usize]) -> Option<Finding> {
        let services = Vec::from_iter(members.iter().map(|member| &self.services[*member]));
        let is_link = |volume: &Mounted| {
            let mounts =
                |user: &&&DesiredService| Mounted::by_id([&user.spec]).contains_key(&volume.id());
            self.nodes(volume).is_some() || services.iter().filter(mounts).count() > 1
        };
        let link = members.iter().find_map(|member| {
            let former = Mounted::by_id(self.predecessors[*member]);
            let mut volumes = Mounted::all(&self.services[*member].spec).into_iter();
            volumes.find(|new| {
                new.is_shared_on_node() && !former.contains_key(&new.id()) && is_link(new)
            })
        })?;

        let volumes = Mounted::by_id(services.iter().map(|service| &service.spec)).into_values();
        let places = volumes.filter_map(|volume| Some((volume.name(), self.nodes(&volume)?)));
        let places = Vec::from_iter(places.filter(|(_, nodes)| !nodes.is_empty()));
        let has_all = |node: &String| places.iter().all(|(_, nodes)| nodes.contains(node));
        if places.first()?.1.iter().any(has_all) {
            return None;
        }

        let places = places.iter().map(|(name, nodes)| format!("{name} {}", on_nodes(nodes)));
        let text = format!(
            "{} can only run on a node that has all of these volumes: {}; first move them to the \
             same node with `pontoon volume move`",
            list(services.iter().map(|service| &service.name)),
            list(&Vec::from_iter(places))
        );
        Some((link.name(), text))
    }
}
