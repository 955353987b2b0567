//! Decides which volumes get a snapshot before a stack's pre-deploy commands run or its images are
//! updated, so that a rollback can bring back the data from before a migration.

pub(crate) mod scope;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::Cache;
use pontoon_compose::{StackEvent, StackReporter};
use pontoon_data_wire::ClaimName;
use pontoon_model::names::ANNOTATION_PRE_DEPLOY_COPY;
use pontoon_model::volume_undo::{PAUSE_SECONDS, parse_pre_deploy_copy};
use pontoon_model::volumes::{is_kept_by_node, volume_name};
use pontoon_services::mounted::{Mounted, Storage};
use pontoon_stack_types::StackDeployment;
use pontoon_stack_types::plan::{DeploymentPlan, PlannedAction, PlannedChange, PlannedKind};
use pontoon_units::format_size;
use pontoon_volumes::{MigrationSet, MigrationSnapshots, shown_name};
use tokio::time::{Instant, sleep};

use self::scope::{SnapshotScope, holds_data};
use crate::plan::host_needs::HostNeeds;
use crate::read::host::StackHost;
use crate::read::snapshots::{ranking, snapshots};
use crate::shared::lines;
use crate::shared::workloads::claims_of;

/// The most volumes of a stack that are copied.
const VOLUMES_MAX: usize = 100;
/// How long a deployment waits for nodes that are down. That is enough for a reboot.
const NODE_WAIT: Duration = Duration::from_secs(120);

/// The copies of one deployment.
#[derive(Default)]
pub(crate) struct Copies {
    /// The names by which users know the claims.
    names: BTreeMap<ClaimName, String>,
    /// The seconds for which the application of each claim may be paused.
    pauses: BTreeMap<ClaimName, u64>,
    pub sets: Vec<MigrationSet>,
    /// The names of the volumes that get no copy, each with the reason.
    pub skipped: BTreeSet<(String, String)>,
    /// Those of them that need none, or whose label turns snapshots off.
    exempt: BTreeSet<String>,
    pub has_steps: bool,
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
        let mut copies = Self::wanted(scope, &host.view.read());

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
        Ok(Self { sets: forecast.sets, down_node: forecast.down_node, ..copies })
    }

    /// Like [`Self::forecast`], but gives nodes time to come back. Otherwise a node that restarts
    /// would miss the snapshot, and still be in time for the migration.
    pub(crate) async fn prepare(
        host: &StackHost,
        scope: &SnapshotScope<'_>,
        earlier: &[StackDeployment],
        timeout: Duration,
        report: &StackReporter<'_>,
    ) -> Result<Self, String> {
        let deadline = Instant::now() + NODE_WAIT;
        let snapshots = MigrationSnapshots::new(&host.volumes);
        loop {
            let copies = Self::forecast(host, scope, earlier, timeout).await?;
            let Some(node) = copies.down_node.as_ref().filter(|_| Instant::now() < deadline) else {
                return Ok(copies);
            };
            report(StackEvent::Waiting(format!("node {node}, to take a pre-deploy snapshot")));
            while !snapshots.is_up(node) && Instant::now() < deadline {
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    /// Finds the volumes that exist and that the services write to.
    fn wanted(scope: &SnapshotScope<'_>, cache: &Cache) -> Self {
        let desired = scope.desired;
        let mut copies = Self { has_steps: !desired.steps.is_empty(), ..Self::default() };
        if desired.is_preview {
            return copies;
        }

        let mounts = scope.services().into_iter().flat_map(|service| Mounted::all(&service.spec));
        for volume in mounts.filter(|volume| !volume.mount.read_only) {
            if !holds_data(&volume) {
                copies.exempt.insert(volume.name());
            }
            if volume.storage() == Storage::Elsewhere {
                let why = "its files are not managed by Pontoon";
                copies.skipped.insert((volume.name(), why.to_owned()));
            }
            for name in claims_of(&volume, &desired.name.namespace, cache) {
                copies.add(
                    &volume,
                    ClaimName { namespace: desired.name.namespace.clone(), name },
                    cache,
                );
            }
        }
        copies
    }

    fn add(&mut self, mounted: &Mounted, name: ClaimName, cache: &Cache) {
        let claim = cache.get::<PersistentVolumeClaim>(Some(&name.namespace), &name.name);
        let volume =
            claim.and_then(|claim| cache.get::<PersistentVolume>(None, volume_name(claim)?));
        let (Some(claim), Some(volume)) = (claim, volume) else { return };
        let shown = shown_name(claim).to_owned();
        if self.names.insert(name.clone(), shown.clone()).is_some() {
            return;
        }

        // The claim gets the labels of this version only with the rollout.
        let labels = std::iter::once(&mounted.mount.volume_options.labels);
        let mut options = labels.chain(&claim.metadata.annotations);
        let option = options.find_map(|options| options.get(ANNOTATION_PRE_DEPLOY_COPY));
        let pause = option.and_then(|text| parse_pre_deploy_copy(text).ok());

        let why = match pause.unwrap_or(Some(PAUSE_SECONDS)) {
            None => {
                self.exempt.insert(shown.clone());
                format!("{ANNOTATION_PRE_DEPLOY_COPY} is false")
            }
            Some(_) if !is_kept_by_node(volume) => "it is not on a node's disk".to_owned(),
            Some(_) if self.pauses.len() >= VOLUMES_MAX => {
                format!("snapshots are limited to {VOLUMES_MAX} volumes per stack")
            }
            Some(seconds) => {
                self.pauses.insert(name, seconds);
                return;
            }
        };
        self.skipped.insert((shown, why));
    }

    /// Why some data of the upgraded services would have no snapshot.
    pub(crate) fn gap(&self, scope: &SnapshotScope<'_>) -> Option<String> {
        let mut paths = scope.upgraded.iter().flat_map(|it| HostNeeds::of(&it.spec).written);
        if let Some(path) = paths.next() {
            return Some(format!("the host path {path} can't have a snapshot"));
        }
        let (name, why) = self.skipped.iter().find(|(name, _)| !self.exempt.contains(name))?;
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
    }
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
