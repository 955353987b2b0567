//! Decides which volumes get a snapshot before a stack's pre-deploy commands run or its images are
//! updated, so that a rollback can bring back the data from before a migration.
//!
//! No migration runs on a volume that has neither a snapshot nor a current WAL archive, unless its
//! owner has opted out. The same goes for an image update, if the volume is on a node's disk.

pub(crate) mod scope;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::{Cache, Key};
use pontoon_compose::{DesiredService, StackEvent, StackReporter};
use pontoon_controllers::fencing::is_out_of_service;
use pontoon_data_wire::ClaimName;
use pontoon_model::docker;
use pontoon_model::mounted_paths::normal_path;
use pontoon_model::names::{ANNOTATION_PRE_DEPLOY_COPY, ANNOTATION_SNAPSHOT_OPT_OUTS};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_model::volume_undo::{PAUSE_SECONDS, parse_pre_deploy_copy};
use pontoon_model::volumes::{is_kept_by_node, only_node, volume_name};
use pontoon_services::mounted::{Mounted, Storage};
use pontoon_stack_types::plan::{
    DeploymentPlan, DestructiveChange, PlannedAction, PlannedChange, PlannedKind,
};
use pontoon_stack_types::{DataCopy, StackDeployment};
use pontoon_units::format_size;
use pontoon_volumes::{MigrationSet, MigrationSnapshots, shown_name};
use tokio::time::{Instant, sleep};

use self::scope::{SnapshotScope, holds_data};
use crate::plan::host_needs::HostNeeds;
use crate::plan::lost_nodes::Outage;
use crate::read::databases::pair::for_snapshot;
use crate::read::host::StackHost;
use crate::read::snapshots::{ranking, snapshots};
use crate::shared::lines;
use crate::shared::workloads::{claims_of, specs_of};

/// The most volumes of a stack that are copied.
const VOLUMES_MAX: usize = 100;
/// How long a deployment waits for nodes that are down. That is enough for a reboot.
const NODE_WAIT: Duration = Duration::from_secs(120);
/// How the IDs of the conflicts begin.
const CONFLICT_PREFIX: &str = "snapshot=";

/// The copies of one deployment.
#[derive(Default)]
pub(crate) struct Copies {
    /// The names by which users know the claims.
    names: BTreeMap<ClaimName, String>,
    /// The seconds for which the application of each claim may be paused.
    pauses: BTreeMap<ClaimName, u64>,
    pub sets: Vec<MigrationSet>,
    /// The volumes and host paths that get no copy, each with the reason.
    skipped: BTreeSet<(String, String)>,
    /// Those of them that need none, or whose owner has opted out.
    exempt: BTreeSet<String>,
    /// The volumes that can never have a snapshot.
    external: BTreeSet<String>,
    /// The volumes that a global service has on every node.
    global: BTreeSet<String>,
    /// The volumes with a current WAL archive, each with the name of its database.
    pub archived: BTreeMap<String, String>,
    pub has_steps: bool,
    has_migration: bool,
    /// The number of the deployment that took each earlier snapshot.
    taken_by: BTreeMap<String, u32>,
    down_node: Option<String>,
}

impl Copies {
    /// Asks the nodes what they can copy, and waits this long for each answer.
    pub(crate) async fn forecast(
        host: &StackHost,
        scope: &SnapshotScope<'_>,
        earlier: &[StackDeployment],
        timeout: Duration,
    ) -> Result<Self, String> {
        let mut copies = Self::wanted(scope, Timestamp::now(), &host.view.read());

        if copies.pauses.is_empty() {
            return Ok(copies);
        }
        for deployment in earlier {
            for snapshot in snapshots(deployment) {
                copies.taken_by.insert(snapshot.name.clone(), deployment.spec.number);
            }
        }

        let ranking = ranking(earlier);
        let forecast = MigrationSnapshots::new(&host.volumes)
            .forecast_migration(&copies.pauses, &ranking, timeout)
            .await;
        let forecast = forecast.map_err(|error| format!("find the volumes: {}", error.message))?;

        for (claim, why) in forecast.skipped {
            copies.skipped.insert((copies.names[&claim].clone(), why));
        }
        let down_node = copies.down_node.take().or(forecast.down_node);
        Ok(Self { sets: forecast.sets, down_node, ..copies })
    }

    /// Like [`Self::forecast`], but gives a node time to restart. A new request for a migration is
    /// refused at once instead.
    pub(crate) async fn prepare(
        host: &StackHost,
        scope: &SnapshotScope<'_>,
        earlier: &[StackDeployment],
        timeout: Duration,
        report: &StackReporter<'_>,
    ) -> Result<Self, String> {
        // No update of a global service needs a particular node.
        let needs_node = scope.services().iter().any(|service| !service.spec.mode.is_global());
        let deadline = Instant::now() + if needs_node { NODE_WAIT } else { Duration::ZERO };
        let snapshots = MigrationSnapshots::new(&host.volumes);
        loop {
            let copies = Self::forecast(host, scope, earlier, timeout).await?;
            let Some(node) = copies.down_node.as_ref().filter(|_| Instant::now() < deadline) else {
                return Ok(copies);
            };
            report(StackEvent::Waiting(format!("node {node}, to take a pre-deploy snapshot")));
            sleep(Duration::from_secs(1)).await;
            while !snapshots.is_up(node) && Instant::now() < deadline {
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    /// Finds the volumes that exist and that the services write to, without asking their nodes.
    pub(crate) fn wanted(scope: &SnapshotScope<'_>, now: Timestamp, cache: &Cache) -> Self {
        let desired = scope.desired;
        let mut copies = Self {
            has_steps: !desired.steps.is_empty(),
            has_migration: scope.has_migration(),
            ..Self::default()
        };
        if desired.is_preview {
            return copies;
        }

        let (namespace, opt_outs) = (&desired.name.namespace, opt_outs(&desired.name, cache));
        let mut services = scope.services();
        // A migration can't write through a service without replicas.
        services.retain(|service| service.spec.mode.tasks_at_once() != Some(0));
        let global = services.iter().filter(|service| service.spec.mode.is_global());
        let global = global.flat_map(|service| Mounted::all(&service.spec));
        let global = BTreeSet::from_iter(global.map(|volume| volume.id()));

        for service in &services {
            copies.add_host_paths(service);
        }
        let seats = services.into_iter().map(|service| for_snapshot(desired, service, cache));
        let mounts = seats.flat_map(|service| Mounted::all(&service.spec));
        for volume in mounts.filter(holds_data) {
            let is_listed = opt_outs.contains(&volume.name());
            if volume.storage() == Storage::Elsewhere {
                let is_exempt = pause(&volume, None, is_listed).is_none();
                copies.exempt.extend(is_exempt.then(|| volume.name()));
                copies.external.insert(volume.name());
                let why = "its files are not managed by Pontoon";
                copies.skipped.insert((volume.name(), why.to_owned()));
            }
            for name in claims_of(&volume, namespace, cache) {
                let name = ClaimName { namespace: namespace.clone(), name };
                copies.add(&volume, name.clone(), is_listed, now, cache);
                let shown = copies.names.get(&name).filter(|_| global.contains(&volume.id()));
                copies.global.extend(shown.cloned());
            }
        }
        copies
    }

    /// They don't stop a deployment, but a rollback with data must know that it leaves them out.
    fn add_host_paths(&mut self, service: &DesiredService) {
        let written = HostNeeds::of(&service.spec).written;
        for mount in service.spec.mounts() {
            if mount.is_bind() && written.contains(&mount.source) {
                let path = normal_path(&mount.source);
                self.exempt.insert(path.clone());
                self.skipped.insert((path, "it is a host path".to_owned()));
            }
        }
    }

    /// Moves the volumes that weren't `made` to the skipped ones. Their archives have stood in.
    pub(crate) fn skip_failed(&mut self, made: &[DataCopy]) {
        let saved = BTreeSet::from_iter(made.iter().flat_map(|copy| &copy.volumes));
        let names = &self.names;
        self.sets.retain(|set| set.claims().all(|claim| saved.contains(&names[claim])));
        for name in self.archived.keys().filter(|name| !saved.contains(name)) {
            if self.skipped.iter().all(|(skipped, _)| skipped != name) {
                self.skipped.insert((name.clone(), "its snapshot has failed".to_owned()));
            }
        }
    }

    fn add(
        &mut self,
        mounted: &Mounted,
        name: ClaimName,
        is_listed: bool,
        now: Timestamp,
        cache: &Cache,
    ) {
        let Some((claim, volume)) = bound(&name.namespace, &name.name, cache) else { return };
        let node = only_node(volume).filter(|_| is_kept_by_node(volume));
        // Nothing can change the data on a node that was declared off or removed.
        if node.is_some_and(|node| is_out_of_service(cache, node)) {
            return;
        }
        let shown = shown_name(claim).to_owned();
        if self.names.insert(name.clone(), shown.clone()).is_some() {
            return;
        }

        let outage = node.and_then(|node| Some((node, Outage::of(node, cache)?)));
        let database = MigrationSnapshots::archived_database(volume, now);
        self.archived.extend(database.filter(|_| outage.is_none()).map(|it| (shown.clone(), it)));

        let is_listed = is_listed && !is_kept_by_node(volume);
        let why = match (pause(mounted, Some(claim), is_listed), outage) {
            (None, _) => {
                self.exempt.insert(shown.clone());
                format!("{ANNOTATION_PRE_DEPLOY_COPY} is false")
            }
            _ if !is_kept_by_node(volume) => {
                self.external.insert(shown.clone());
                "it is not on a node's disk".to_owned()
            }
            (_, Some((node, outage))) => {
                self.down_node = Some(node.to_owned());
                format!("it is on {}", outage.explain(node))
            }
            _ if self.pauses.len() >= VOLUMES_MAX => {
                format!("snapshots are limited to {VOLUMES_MAX} volumes per stack")
            }
            (Some(seconds), None) => {
                self.pauses.insert(name, seconds);
                return;
            }
        };
        self.skipped.insert((shown, why));
    }

    /// The volumes that need a snapshot and get none, each with the reason.
    pub(crate) fn unsaved(&self) -> impl Iterator<Item = &(String, String)> {
        self.skipped.iter().filter(|(name, _)| !self.exempt.contains(name))
    }

    fn unprotected(&self) -> impl Iterator<Item = &(String, String)> {
        self.unsaved().filter(|(name, _)| !self.archived.contains_key(name))
    }

    /// The volumes that stop the deployment. Only their label overrides that, because scripts pass
    /// `--yes` to every deploy.
    pub(crate) fn conflicts(&self) -> Vec<DestructiveChange> {
        let (event, verb) = match self.has_migration {
            true => ("the migration", "migrate"),
            false => ("the image update", "update"),
        };
        let conflict = |(name, why): &(String, String)| {
            let message = format!(
                "the volume {name} can't get a snapshot before {event}: {why}. To {verb} without \
                 one, set the volume label {ANNOTATION_PRE_DEPLOY_COPY}=false"
            );
            DestructiveChange::conflict(format!("{CONFLICT_PREFIX}{name}"), message)
        };
        let required = |(name, _): &&(String, String)| self.is_required(name);
        self.unprotected().filter(required).map(conflict).collect()
    }

    /// An image update treats an external volume like a host path, and doesn't let one node keep a
    /// global service from being updated on the others.
    fn is_required(&self, volume: &str) -> bool {
        let may_be_on_down_node = self.down_node.is_some() && self.global.contains(volume);
        self.has_migration || !(self.external.contains(volume) || may_be_on_down_node)
    }

    /// Why some data of the upgraded services would have no snapshot.
    pub(crate) fn gap(&self, scope: &SnapshotScope<'_>) -> Option<String> {
        let mut paths = scope.upgraded.iter().flat_map(|it| HostNeeds::of(&it.spec).written);
        if let Some(path) = paths.next() {
            return Some(format!("the host path {path} can't have a snapshot"));
        }
        let (name, why) = self.unprotected().next()?;
        Some(format!("the volume {name} can't have a snapshot: {why}"))
    }

    pub(crate) fn names_in(&self, set: &MigrationSet) -> Vec<String> {
        set.claims().map(|claim| self.names[claim].clone()).collect()
    }

    /// The plan's lines for the earlier snapshots that a set's new snapshot displaces.
    pub(crate) fn removals(&self, set: &MigrationSet) -> Vec<PlannedChange> {
        let volumes = self.names_in(set).join(", ");
        let lines = set.displaced.iter().map(|snapshot| {
            let origin = match self.taken_by.get(&snapshot.name) {
                Some(number) => format!("deployment {number}"),
                None => "an earlier deployment".to_owned(),
            };
            let detail = format!("{volumes} from before {origin}: {}", snapshot.reason);
            PlannedChange::new(PlannedAction::Remove, PlannedKind::Copy, &snapshot.name, &detail)
        });
        lines.collect()
    }

    /// Replaces a plan's lines about copies.
    pub(crate) fn add_to(&self, plan: &mut DeploymentPlan) {
        let line = |action, name: &str, detail: &str| {
            PlannedChange::new(action, PlannedKind::Copy, name, detail)
        };
        let copied = |set| line(PlannedAction::Run, &self.names_in(set).join(", "), &describe(set));
        let skipped = self.skipped.iter().map(|(name, why)| line(PlannedAction::Skip, name, why));
        let removed = self.sets.iter().flat_map(|set| self.removals(set));
        let lines = self.sets.iter().map(copied).chain(skipped).chain(removed).collect();

        plan.changes.retain(|change| change.kind != PlannedKind::Copy);
        plan.changes.extend(lines::shorten(lines));
        plan.changes.sort_by_key(|change| change.kind);
        plan.destructive_changes.retain(|change| !change.id.starts_with(CONFLICT_PREFIX));
        plan.destructive_changes.extend(self.conflicts());
    }
}

fn bound<'c>(
    namespace: &str,
    claim: &str,
    cache: &'c Cache,
) -> Option<(&'c PersistentVolumeClaim, &'c PersistentVolume)> {
    let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), claim)?;
    let volume = cache.get::<PersistentVolume>(None, volume_name(claim)?)?;
    Some((claim, volume))
}

/// The seconds for which a volume's snapshot may pause its services. `None` if it is to get no
/// snapshot, which is the default for a volume among the stack's [`opt_outs`].
fn pause(volume: &Mounted, claim: Option<&PersistentVolumeClaim>, is_listed: bool) -> Option<u64> {
    // The claim gets the labels of this version only with the rollout.
    let labels = std::iter::once(&volume.mount.volume_options.labels);
    let mut options = labels.chain(claim.and_then(|claim| claim.metadata.annotations.as_ref()));
    let option = options.find_map(|options| options.get(ANNOTATION_PRE_DEPLOY_COPY));
    let chosen = option.and_then(|text| parse_pre_deploy_copy(text).ok());
    chosen.unwrap_or((!is_listed).then_some(PAUSE_SECONDS))
}

/// The volumes that have had migrations without a snapshot since before that took a label. Until a
/// deployment records them, they are those that the stack writes to and that can never have one.
pub(crate) fn opt_outs(stack: &StackName, cache: &Cache) -> BTreeSet<String> {
    let entry = cache.entry(&Key::new(STACKS, Some(&stack.namespace), &stack.name));
    let annotations = entry.map(|entry| &entry.meta().annotations);
    if let Some(recorded) = docker::annotation(annotations, ANNOTATION_SNAPSHOT_OPT_OUTS) {
        return recorded;
    }

    let is_external = |claim: &String| {
        bound(&stack.namespace, claim, cache).is_some_and(|(_, volume)| !is_kept_by_node(volume))
    };
    let has_none = |volume: &Mounted| {
        volume.storage() == Storage::Elsewhere
            || claims_of(volume, &stack.namespace, cache).iter().any(is_external)
    };
    let specs = specs_of(stack, cache);
    let written = specs.iter().flat_map(Mounted::all).filter(holds_data);
    written.filter(has_none).map(|volume| volume.name()).collect()
}

fn describe(set: &MigrationSet) -> String {
    let Some(size) = set.bytes.map(format_size) else {
        return format!(
            "on node {}; size not measured, so the snapshot may exceed the pause limit or the \
             free disk space",
            set.node
        );
    };
    let pause = match set.pause_seconds {
        0 => "without a pause".to_owned(),
        seconds => format!("with a pause of up to {seconds} s"),
    };
    format!("{size} on node {}, {pause}", set.node)
}
