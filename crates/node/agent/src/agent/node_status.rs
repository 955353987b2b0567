//! Checks the host, and reports the node's status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::NodeStatus;
use pontoon_agent_state::{Assignments, ProblemKind, Report};
use pontoon_container::apparmor;
use pontoon_model::names::{
    ANNOTATION_FOREIGN_IMAGES, ANNOTATION_PATH_OFFER, ANNOTATION_PATH_REPORT,
    ANNOTATION_SERVES_COMPOSE, ANNOTATION_SERVES_HANDOVERS, ANNOTATION_SERVES_TRAFFIC,
    ANNOTATION_SERVES_TUNNEL,
};
use pontoon_model::paths::{PathOffer, PathReport, REPORT_BYTES_MAX};
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::devices::Amounts;
use super::host_networks::HostNetworksReport;
use super::{Agent, CHECK_INTERVAL};
use crate::config::AgentConfig;
use crate::node::images::images_annotation;
use crate::node::status::{
    ReportedProblems, add_ipv6_address, condition_events, equals_without_heartbeat, labels,
    node_status,
};
use crate::volume::directories;

/// Interval of the node status when nothing changes.
const HEARTBEAT: Duration = Duration::from_secs(10);

impl Agent {
    /// Sets the further conditions that are true of this node: the type and the message of each.
    pub fn set_daemon_conditions(&self, conditions: Vec<(&'static str, String)>) {
        self.inner.daemon_conditions.send_replace(conditions);
    }

    /// Reports the node's status when it changes, and at every heartbeat.
    pub(super) async fn report_node_status(
        self,
        assignments: watch::Receiver<Arc<Assignments>>,
        shutdown: CancellationToken,
    ) {
        let mut csi = self.inner.report_queue.csi().subscribe();
        let config = &self.inner.config;
        let mut problems = self.inner.problems.subscribe();
        let mut reported: Option<(NodeStatus, Timestamp)> = None;
        let mut host_checked_at: Option<Instant> = None;
        let mut images = None;
        let mut devices = Amounts::new();
        let (mut offer, mut bad_paths) = (self.paths().offer(), self.paths().report());
        let mut found = BTreeMap::new();
        let mut host_networks = HostNetworksReport::default();
        let mut awaits_self_test = config.in_cluster;
        loop {
            let networks = host_networks.annotation(&self.inner.networking).await;
            let now = Timestamp::now();
            let facts = self.facts();
            if host_checked_at.is_none_or(|at| at.elapsed() >= HEARTBEAT) {
                host_checked_at = Some(Instant::now());
                self.check_host().await;
                images = images_annotation(self.images());
            }
            let mut health = ReportedProblems::of(&problems.borrow_and_update());
            if health.not_ready.is_empty() && std::mem::take(&mut awaits_self_test) {
                shutdown.run_until_cancelled(self.wait_for_first_self_test()).await;
                continue;
            }
            health.others.extend_from_slice(&self.inner.daemon_conditions.borrow());
            let last_status = reported.as_ref().map(|(status, _)| status);
            let mut status = node_status(now, config, &facts, &health, last_status);
            add_ipv6_address(&mut status, self.inner.networking.ipv6_address());
            self.add_devices(&mut status, &mut devices, now);
            let is_due = reported.as_ref().is_none_or(|(old, at)| {
                let age = Duration::try_from(now.duration_since(*at)).unwrap_or(HEARTBEAT);
                age >= HEARTBEAT || !equals_without_heartbeat(old, &status)
            });
            let foreign_images = self.inner.images.foreign();
            let mut current =
                finding_annotations(&foreign_images, latest(&mut offer), latest(&mut bad_paths));
            current.extend(networks);
            current.extend(images.clone());
            let before = std::mem::replace(&mut found, current);
            if is_due || found != before || csi.has_changed().unwrap_or(false) {
                self.inner.report_queue.csi().forget_written(&assignments.borrow());
                for event in condition_events(config, last_status, &status, now) {
                    self.inner.report_queue.put(Report::Event(Box::new(event)));
                }
                let report = Report::NodeStatus {
                    status: Box::new(status.clone()),
                    labels: labels(config),
                    annotations: annotations(config, found.clone()),
                    csi: Box::new(csi.borrow_and_update().report()),
                };
                self.inner.report_queue.put(report);
                reported = Some((status, now));
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = problems.changed() => if changed.is_err() { return },
                _ = csi.changed() => csi.mark_changed(),
                Ok(()) = offer.changed() => {}
                Ok(()) = bad_paths.changed() => {}
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Updates the problems with cgroups, DRBD and AppArmor.
    async fn check_host(&self) {
        self.inner.problems.set(ProblemKind::Cgroups, self.cgroup_problem().await);
        self.check_drbd_module().await;
        if self.inner.config.apparmor && !apparmor::is_loaded() {
            let problem = pontoon_blocking::spawn(load_apparmor_profile).await;
            self.inner.problems.set(ProblemKind::AppArmor, problem.ok().flatten());
        }
    }

    /// Another version is only advice on a node without copies, whose owner may want that version.
    async fn check_drbd_module(&self) {
        let warning = pontoon_blocking::spawn(pontoon_drbd::module_warning).await.ok().flatten();
        let has_copies = warning.is_some() && pontoon_drbd::has_copies();

        self.inner.problems.set(ProblemKind::Replication, warning.clone().filter(|_| has_copies));
        self.inner.problems.set(ProblemKind::DrbdModule, warning.filter(|_| !has_copies));
    }

    /// Why this machine's cgroups cannot limit pods; `None` if they can.
    async fn cgroup_problem(&self) -> Option<String> {
        let runtime = self.inner.runtime.clone();
        let check = pontoon_blocking::spawn(move || runtime.check_cgroups());
        match check.await {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        }
    }
}

/// The annotations that a node sets on itself.
fn annotations(config: &AgentConfig, found: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut annotations = directories::annotations(config);
    for feature in [
        ANNOTATION_SERVES_COMPOSE,
        ANNOTATION_SERVES_HANDOVERS,
        ANNOTATION_SERVES_TRAFFIC,
        ANNOTATION_SERVES_TUNNEL,
    ] {
        annotations.insert(feature.to_owned(), "true".to_owned());
    }
    annotations.extend(found);
    annotations
}

fn latest<T: Clone>(receiver: &mut watch::Receiver<T>) -> T {
    receiver.borrow_and_update().clone()
}

/// The annotations with what the node finds out while it runs. A change is reported at once.
fn finding_annotations(
    foreign_images: &[String],
    offer: Option<PathOffer>,
    report: Option<PathReport>,
) -> BTreeMap<String, String> {
    let mut annotations = BTreeMap::new();
    if let Some(offer) = offer {
        annotations.insert(ANNOTATION_PATH_OFFER.to_owned(), json!(offer).to_string());
    }
    if let Some(mut report) = report {
        // Managers would drop a longer report as a whole.
        while json!(report).to_string().len() > REPORT_BYTES_MAX {
            report.paths.pop_last();
        }
        annotations.insert(ANNOTATION_PATH_REPORT.to_owned(), json!(report).to_string());
    }
    if !foreign_images.is_empty() {
        annotations.insert(ANNOTATION_FOREIGN_IMAGES.to_owned(), foreign_images.join(" "));
    }
    annotations
}

/// Loads the AppArmor profile of containers, or returns why that failed.
pub(super) fn load_apparmor_profile() -> Option<String> {
    apparmor::load().err().map(|why| format!("containers run without an AppArmor profile: {why}"))
}
