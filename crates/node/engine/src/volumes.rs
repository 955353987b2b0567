//! Keeps a record in the cluster for each named volume of this node, and follows what
//! a move or restore has made of the record. No container waits for its volume's record.

mod containers;
mod sizes;
mod survey;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_agent::Agent;
use pontoon_agent_state::{Assignments, ProblemKind, same_objects};
use pontoon_backoff::{Backoff, Schedule};
use pontoon_docker_types::error::HostFuture;
use pontoon_model::docker_volumes::{RECORDS_MAX, VolumeUse};
use pontoon_model::names::ANNOTATION_RECORDS_VOLUMES;
use pontoon_mounts::NamedVolumes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::containers::volumes_of;
use crate::engine::Engine;
use crate::events::record_volume_event;
use containers::WaitingContainers;
use sizes::Sizes;
pub use survey::{Findings, Survey, SurveyedContainer};

/// The most reports in a request.
pub const REPORTS_MAX: usize = 50;
/// The shortest and the longest pause after a survey, which is longer on a node with many volumes.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The intervals of surveys while something is about to change, and otherwise. The latter finds
/// what an administrator has done to the directories.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
const FAILURES_TOLERATED: u32 = 5;
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(250), Duration::from_secs(30));

/// What a node says about its named volumes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VolumeReport {
    /// The node has the volume `name`. `path` leads to it, and is that of the record.
    Present { name: String, record: String, path: String, used: VolumeUse },
    /// The record's data cannot be used.
    Problem { record: String, problem: String },
    /// A user has removed the volume.
    Removed { record: String },
    /// The node has reported all of its volumes.
    Complete,
}

/// A manager's answer to a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VolumeAnswer {
    Done,
    /// The record has newer data on another node.
    Replaced,
    /// Another node has the same data under this record, as after the copy of a disk.
    Taken,
    /// The report may succeed later.
    Failed(String),
}

/// Sends reports to a manager of the cluster whose assignments are followed.
pub type ReportVolumes =
    dyn Fn(Vec<VolumeReport>) -> HostFuture<'static, Vec<VolumeAnswer>> + Send + Sync;

/// The reports of a request with their answers.
type Answered = Result<Vec<(VolumeReport, VolumeAnswer)>, String>;

struct Recorder {
    engine: Engine,
    agent: Agent,
    named: NamedVolumes,
    report: Box<ReportVolumes>,
    waiting: WaitingContainers,
    sizes: Sizes,
    /// The request in progress. Holds are followed meanwhile: a manager may take long to answer.
    request: JoinSet<Answered>,
    next_request: Instant,
    backoff: Backoff,
    /// The records whose removal a manager has confirmed.
    removed: Vec<String>,
    /// See [`Findings::unrecorded`].
    unrecorded: usize,
    /// Why managers keep refusing a report.
    refusal: Option<String>,
}

/// Runs until it is dropped.
pub async fn run(
    report: Box<ReportVolumes>,
    engine: Engine,
    agent: Agent,
    mut assignments: watch::Receiver<Arc<Assignments>>,
) {
    let (mut changes, mut runs) = (NamedVolumes::watch(), agent.local_runs().watch());
    let mut recorder = Recorder {
        named: NamedVolumes::new(&engine.data_dir()),
        engine,
        agent,
        report,
        waiting: WaitingContainers::default(),
        sizes: Sizes::default(),
        request: JoinSet::new(),
        next_request: Instant::now(),
        backoff: BACKOFF.start(),
        removed: Vec::new(),
        unrecorded: 0,
        refusal: None,
    };
    loop {
        changes.mark_unchanged();
        runs.mark_unchanged();
        let (known, started) = (assignments.borrow_and_update().clone(), Instant::now());
        let next = match (known.complete, recorder.agent.has_adopted()) {
            (true, true) => recorder.sync(&known).await,
            (true, false) => started + BUSY_INTERVAL,
            (false, _) => started + IDLE_INTERVAL,
        };
        sleep((4 * started.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX)).await;

        let answered = tokio::select! {
            is_open = changed(&mut assignments, &known) => if is_open { None } else { return },
            _ = changes.changed() => None,
            _ = runs.changed() => None,
            () = recorder.sizes.measured() => None,
            () = sleep_until(next) => None,
            Some(answered) = recorder.request.join_next() => answered.ok(),
        };
        if let Some(answered) = answered {
            recorder.follow_answers(answered).await;
        }
    }
}

/// Waits for a change that concerns named volumes. Returns false if none will come.
async fn changed(all: &mut watch::Receiver<Arc<Assignments>>, known: &Assignments) -> bool {
    let differs = |new: &Arc<Assignments>| {
        new.complete != known.complete
            || is_announced(new) != is_announced(known)
            || !same_objects(&new.volumes, &known.volumes)
            || !same_objects(&new.pods, &known.pods)
    };
    all.wait_for(differs).await.is_ok()
}

/// Whether the node's object says that its volumes have records. `None` without an object.
fn is_announced(assignments: &Assignments) -> Option<bool> {
    let annotations = assignments.node.as_ref()?.metadata.annotations.as_ref();
    Some(annotations.is_some_and(|all| all.contains_key(ANNOTATION_RECORDS_VOLUMES)))
}

impl Recorder {
    /// Brings the volumes and their records closer together. Returns when to do so again.
    async fn sync(&mut self, assignments: &Arc<Assignments>) -> Instant {
        let survey = Survey {
            named: self.named.clone(),
            node: self.engine.node_name(),
            assignments: Arc::clone(assignments),
            containers: containers::list(&self.engine),
            sizes: self.sizes.known(),
            removed: std::mem::take(&mut self.removed),
            now: Timestamp::now(),
        };
        let (engine, agent) = (self.engine.clone(), self.agent.clone());
        let surveyed =
            pontoon_blocking::spawn(move || survey.run(&|name| is_used(&engine, &agent, name)));
        let mut findings: Findings = match surveyed.await.map_err(io::Error::other).flatten() {
            Ok(findings) => findings,
            Err(error) => {
                tracing::warn!(%error, "cannot read this node's named volumes");
                return Instant::now() + IDLE_INTERVAL;
            }
        };

        self.unrecorded = findings.unrecorded;
        self.removed = std::mem::take(&mut findings.removed);
        findings.created.iter().for_each(|name| record_volume_event(&self.engine, "create", name));
        let is_waiting = self.waiting.follow(&self.engine, &findings.blocked);
        let interval = if findings.is_busy || is_waiting { BUSY_INTERVAL } else { IDLE_INTERVAL };
        let mut next = self.sizes.measure(findings.with_files, Instant::now() + interval);

        let mut reports = findings.reports;
        reports
            .extend((is_announced(assignments) == Some(false)).then_some(VolumeReport::Complete));
        if reports.is_empty() {
            self.backoff.reset();
            self.refusal = None;
        } else if Instant::now() < self.next_request {
            next = next.min(self.next_request);
        } else if self.request.is_empty() {
            self.send(reports);
        }

        let problem = problem(self.unrecorded, self.refusal.as_deref());
        self.agent.set_problem(ProblemKind::NamedVolumes, problem);
        next
    }

    fn send(&mut self, mut reports: Vec<VolumeReport>) {
        reports.truncate(REPORTS_MAX);
        let answers = (self.report)(reports.clone());
        self.request.spawn(async move {
            let answers = answers.await.map_err(|error| error.message)?;
            Ok(reports.into_iter().zip(answers).collect())
        });
    }

    async fn follow_answers(&mut self, answered: Answered) {
        let (mut failure, has_answers) = (answered.as_ref().err().cloned(), answered.is_ok());
        for (report, answer) in answered.unwrap_or_default() {
            match (report, answer) {
                (_, VolumeAnswer::Failed(why)) => failure = Some(why),
                (VolumeReport::Removed { record }, _) => self.removed.push(record),
                (VolumeReport::Present { name, record, .. }, answer)
                    if answer != VolumeAnswer::Done =>
                {
                    let left = self.leave_record(name, record, answer).await;
                    failure = left.err().map(|error| error.to_string()).or(failure);
                }
                _ => {}
            }
        }

        match failure {
            // The first failures are often a race with a deletion.
            Some(error) if has_answers && self.backoff.retries() >= FAILURES_TOLERATED => {
                self.refusal = Some(error);
            }
            Some(error) => tracing::debug!(error, "the cluster lacks a record of a volume"),
            None => {
                self.backoff.reset();
                self.refusal = None;
            }
        }
        // The assignments show a write a moment after its response.
        self.next_request = Instant::now() + self.backoff.next_delay();
    }

    /// Follows the answer that another node has a volume's record. The volume becomes a former
    /// copy, unless a container needs it: then it gets a record of its own.
    async fn leave_record(
        &self,
        name: String,
        record: String,
        answer: VolumeAnswer,
    ) -> io::Result<()> {
        let (engine, agent, named) = (self.engine.clone(), self.agent.clone(), self.named.clone());
        let leave = move || {
            if named.mark(&name)?.is_none_or(|mark| mark.record != record) {
                return Ok(());
            }
            let is_needed = engine.containers.check_complete().is_err()
                || engine.containers.all().iter().any(|one| volumes_of(one).contains(&name));
            if is_needed || answer == VolumeAnswer::Taken {
                tracing::info!(volume = name, "another node has this volume now; both stay");
                return named.unmark(&name);
            }
            if is_used(&engine, &agent, &name) {
                return Err(io::Error::other(format!("a task still uses the volume {name}")));
            }

            named.take_out(&name)?;
            record_volume_event(&engine, "destroy", &name);
            Ok(())
        };
        pontoon_blocking::spawn(leave).await.map_err(io::Error::other)?
    }
}

/// The node's problem if volumes get no claim, for lack of room or because of a refusal.
fn problem(unrecorded: usize, refusal: Option<&str>) -> Option<String> {
    if unrecorded > 0 {
        return Some(format!(
            "only {RECORDS_MAX} volumes of a node get a claim, so others are not backed up; \
             `docker volume prune --all` removes unused ones"
        ));
    }
    refusal.map(|why| format!("a named volume may lack its claim, and so its backups: {why}"))
}

/// Whether a container runs with a volume, or may do so. Blocking.
fn is_used(engine: &Engine, agent: &Agent, name: &str) -> bool {
    let path = NamedVolumes::new(&engine.data_dir()).data_path(name);
    containers::active_with(engine, name) || agent.uses(&path).unwrap_or(true)
}
