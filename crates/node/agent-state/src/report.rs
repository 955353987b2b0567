//! Status reports to the managers. Their queue keeps only the newest status of each object.

mod urgent;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{NodeStatus, ObjectReference, PodStatus};
use parking_lot::Mutex;
use pontoon_backoff::Schedule;
use pontoon_model::csi::NodeReport;
use pontoon_model::pod_state::PodPhase;
use pontoon_model::postgres_pair::ServerReport;
use pontoon_model::replicated::CopyReport;
use pontoon_model::volumes::VolumeState;
use thiserror::Error;
use tokio::sync::{Notify, broadcast};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::cause::EventCause;
use crate::csi::CsiReports;
use crate::problems::{ProblemKind, Problems};
pub use urgent::UrgentPod;

/// The maximum number of queued events; the oldest are dropped.
const MAX_EVENTS: usize = 1000;
/// How long the status of a starting pod, and its normal events, are delayed. The next status
/// follows soon and replaces it, also when many pods start at once: then each write would delay
/// them.
const STARTING_DELAY: Duration = Duration::from_secs(2);
/// First and longest backoff after a failed delivery. The longest is short because after a power
/// failure, Services use the pods' old addresses until a manager has received the new ones.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(2));
/// The reports that are kept for a slow subscriber.
const REPORTS_BUFFERED: usize = 1024;
/// If deliveries fail for this long, the node reports a problem. The election of a leader takes
/// less time.
const FAILURE_TOLERANCE: Duration = Duration::from_secs(10);
/// How often the text of the node's problem is updated.
const UPDATE_INTERVAL: Duration = Duration::from_secs(300);

/// A report from a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Report {
    /// The newest status of a pod.
    PodStatus { namespace: String, name: String, uid: String, status: Box<PodStatus> },
    /// The pod was removed from the node: its object can be deleted.
    PodRemoved { namespace: String, name: String, uid: String },
    /// The newest status of the node, and the labels and annotations that it sets on itself.
    NodeStatus { status: Box<NodeStatus>, labels: Texts, annotations: Texts, csi: Box<NodeReport> },
    /// The newest state of a volume on the node's disk.
    Volume { name: String, uid: String, state: VolumeState },
    /// The newest state of the node's copy of a replicated volume.
    Replica { name: String, uid: String, report: Box<CopyReport> },
    /// The newest state of the node's server in a PostgresPair.
    Standby { namespace: String, name: String, uid: String, report: Box<ServerReport> },
    /// A Kubernetes event.
    Event(Box<NodeEvent>),
}

/// A Kubernetes event about an object on this node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeEvent {
    /// The object. If the event is about a container, `fieldPath` names the container.
    pub regarding: ObjectReference,
    /// Whether the type is `Warning`, not `Normal`.
    pub warning: bool,
    /// The reason in CamelCase, such as `BackOff`.
    pub reason: std::borrow::Cow<'static, str>,
    /// The message.
    pub message: String,
    /// What the message says, for the subscribers on this node.
    pub cause: Option<EventCause>,
    /// The event's time.
    pub at: Timestamp,
}

/// The reports could not be delivered; they will be sent again.
#[derive(Debug, Error)]
#[error("cannot send reports to the managers: {0}")]
pub struct ReportError(pub String);

/// The connection to the managers.
pub trait Reports: Send + Sync + 'static {
    /// Delivers all `reports` in order, or fails. Reports may be delivered twice.
    fn report(&self, reports: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>>;
}

/// A pod's namespace, name and uid.
type ReportedPod = (String, String, String);
/// Labels or annotations.
type Texts = BTreeMap<String, String>;

/// The reports that are not delivered yet: the newest status of each pod and of the node, and
/// events in order.
#[derive(Debug, Default)]
struct PendingReports {
    /// [`STARTING_DELAY`], or zero in most tests.
    starting_delay: Duration,
    /// The status of each pod, and when it is due.
    statuses: BTreeMap<ReportedPod, (Instant, Box<PodStatus>)>,
    /// The uids of the pods whose status is not delayed.
    urgent: BTreeSet<String>,
    /// The pods that were removed from the node.
    removed: BTreeSet<ReportedPod>,
    /// The newest [`Report::NodeStatus`].
    node: Option<Report>,
    /// The state of each volume, with its uid.
    volumes: BTreeMap<String, (String, VolumeState)>,
    /// The newest [`Report::Replica`] of each volume, and [`Report::Standby`] of each pair, by uid.
    replicas: BTreeMap<String, Report>,
    /// The events, each with the time when it is due.
    events: VecDeque<(Instant, Box<NodeEvent>)>,
}

impl PendingReports {
    /// Adds a report.
    fn put(&mut self, report: Report, now: Instant) {
        match report {
            Report::PodStatus { namespace, name, uid, status } => {
                let is_delayed = is_starting(&status) && !self.urgent.contains(&uid);
                let due = if is_delayed { now + self.starting_delay } else { now };
                self.put_status((namespace, name, uid), status, due);
            }
            Report::PodRemoved { namespace, name, uid } => {
                self.removed.insert((namespace, name, uid));
            }
            Report::NodeStatus { .. } => self.node = Some(report),
            Report::Volume { name, uid, state } => {
                self.volumes.insert(name, (uid, state));
            }
            Report::Replica { ref uid, .. } | Report::Standby { ref uid, .. } => {
                self.replicas.insert(uid.clone(), report);
            }
            Report::Event(event) => {
                let due = if event.warning { now } else { now + self.starting_delay };
                self.events.push_back((due, event));
                if self.events.len() > MAX_EVENTS {
                    self.events.pop_front();
                }
            }
        }
    }

    /// Adds the status of a pod. A status that replaces a queued one is not delayed further.
    fn put_status(&mut self, key: ReportedPod, status: Box<PodStatus>, due: Instant) {
        let replaced_due = self.statuses.get(&key).map_or(due, |(due, _)| *due);
        self.statuses.insert(key, (due.min(replaced_due), status));
    }

    /// Requeues reports that could not be delivered; they are due at once. If the queue has a newer
    /// status of the same pod or node, the newer status is sent instead.
    fn put_back(&mut self, reports: Vec<Report>, now: Instant) {
        // The events that come back precede those in the queue.
        let mut events = VecDeque::new();
        for report in reports {
            match report {
                Report::PodStatus { namespace, name, uid, status } => {
                    self.statuses.entry((namespace, name, uid)).or_insert((now, status)).0 = now;
                }
                Report::NodeStatus { .. } => {
                    self.node.get_or_insert(report);
                }
                Report::Volume { name, uid, state } => {
                    self.volumes.entry(name).or_insert((uid, state));
                }
                Report::Replica { ref uid, .. } | Report::Standby { ref uid, .. } => {
                    self.replicas.entry(uid.clone()).or_insert(report);
                }
                Report::Event(event) => events.push_back((now, event)),
                removed @ Report::PodRemoved { .. } => self.put(removed, now),
            }
        }
        events.append(&mut self.events);
        self.events = events;
        while self.events.len() > MAX_EVENTS {
            self.events.pop_front();
        }
    }

    /// When the next report is due; `None` if the queue is empty.
    fn due(&self, now: Instant) -> Option<Instant> {
        let has_immediate = self.node.is_some()
            || !self.removed.is_empty()
            || !self.volumes.is_empty()
            || !self.replicas.is_empty();
        let immediate = has_immediate.then_some(now);
        let statuses = self.statuses.values().map(|(due, _)| *due);
        let events = self.events.iter().map(|(due, _)| *due);
        immediate.into_iter().chain(statuses).chain(events).min()
    }

    /// Takes the reports that are due, in an order in which they can be applied: a pod's last
    /// status before its removal.
    fn take_due(&mut self, now: Instant) -> Vec<Report> {
        let node = self.node.take();
        let removed = std::mem::take(&mut self.removed);
        let is_due =
            |key: &ReportedPod, (due, _): &mut (Instant, _)| *due <= now || removed.contains(key);
        let statuses: Vec<_> = self.statuses.extract_if(.., is_due).collect();
        let statuses = statuses.into_iter().map(|((namespace, name, uid), (_, status))| {
            Report::PodStatus { namespace, name, uid, status }
        });
        let removed = removed.into_iter().map(|(namespace, name, uid)| Report::PodRemoved {
            namespace,
            name,
            uid,
        });
        let volumes = std::mem::take(&mut self.volumes).into_iter();
        let volumes = volumes.map(|(name, (uid, state))| Report::Volume { name, uid, state });
        let volumes = volumes.chain(std::mem::take(&mut self.replicas).into_values());
        // Events stay in order: every event before the last due event is sent, too.
        let last_due = self.events.iter().rposition(|(due, _)| *due <= now);
        let due_count = last_due.map_or(0, |last| last + 1);
        let events = self.events.drain(..due_count).map(|(_, event)| Report::Event(event));
        node.into_iter().chain(statuses).chain(removed).chain(volumes).chain(events).collect()
    }
}

/// Whether the pod is starting, and nothing has failed so far.
fn is_starting(status: &PodStatus) -> bool {
    let all = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let mut states = all.filter_map(|container| container.state.as_ref());
    let is_normal = |reason: &str| matches!(reason, "ContainerCreating" | "PodInitializing");
    status.phase.as_deref() == Some(PodPhase::Pending.as_str())
        && states.all(|state| {
            let waiting = state.waiting.as_ref().and_then(|waiting| waiting.reason.as_deref());
            waiting.is_some_and(is_normal)
        })
}

/// The queue of reports to the managers. Adding a report never blocks, also while no manager can be
/// reached.
#[derive(Debug)]
pub struct ReportQueue {
    pending: Mutex<PendingReports>,
    /// Notified when a report is added.
    added: Notify,
    /// Gets every report immediately, even if a newer report replaces it in the queue.
    subscribers: broadcast::Sender<Report>,
    csi: CsiReports,
}

impl Default for ReportQueue {
    fn default() -> Self {
        let (subscribers, _) = broadcast::channel(REPORTS_BUFFERED);
        Self {
            pending: Mutex::default(),
            added: Notify::new(),
            subscribers,
            csi: CsiReports::default(),
        }
    }
}

impl ReportQueue {
    /// A queue that delays the status of starting pods. The default queue does not.
    pub fn with_starting_delay() -> Self {
        let pending =
            PendingReports { starting_delay: STARTING_DELAY, ..PendingReports::default() };
        Self { pending: Mutex::new(pending), ..Self::default() }
    }

    /// What the node's status says about CSI.
    pub fn csi(&self) -> &CsiReports {
        &self.csi
    }

    /// The reports from now on, as they are added.
    pub fn subscribe(&self) -> broadcast::Receiver<Report> {
        self.subscribers.subscribe()
    }

    /// Adds a report; it replaces an older status of the same object.
    pub fn put(&self, report: Report) {
        self.tell(&report);
        self.send(report);
    }

    /// Adds a report that the subscribers on this node do not get.
    pub fn send(&self, report: Report) {
        self.lock().put(report, Instant::now());
        self.added.notify_one();
    }

    /// Sends a report to the subscribers on this node alone.
    pub fn tell(&self, report: &Report) {
        if self.subscribers.receiver_count() > 0 {
            drop(self.subscribers.send(report.clone()));
        }
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, PendingReports> {
        // Each change is a single insertion, so a panic leaves the maps consistent.
        self.pending.lock()
    }

    /// Delivers reports to the managers until `shutdown`, then makes a last attempt.
    pub async fn run(
        &self,
        managers: &dyn Reports,
        problems: &Problems,
        shutdown: CancellationToken,
    ) {
        let mut backoff = BACKOFF.start();
        let mut failures: Option<FailedDeliveries> = None;
        loop {
            let due = self.lock().due(Instant::now());
            let wait = async {
                match due {
                    // No timer is started, because it could take a millisecond.
                    Some(due) if due <= Instant::now() => {}
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            let is_last_attempt = tokio::select! {
                () = wait => false,
                // The new report may be due earlier.
                () = self.added.notified() => continue,
                () = shutdown.cancelled() => true,
            };
            let now = Instant::now();
            // The last attempt includes the delayed reports.
            let due_until = if is_last_attempt { now + STARTING_DELAY } else { now };
            let reports = self.lock().take_due(due_until);
            match managers.report(reports.clone()).await {
                Ok(()) => {
                    backoff.reset();
                    failures = None;
                    problems.set(ProblemKind::Reports, None);
                }
                Err(error) if is_last_attempt => {
                    debug!(%error, "the last reports were not delivered");
                }
                Err(error) => {
                    let pause = backoff.next_delay();
                    debug!(%error, retry_in_ms = pause.as_millis(), "reports not delivered");
                    failures.get_or_insert_default().record_failure(&error, problems);
                    self.lock().put_back(reports, Instant::now());
                    tokio::select! {
                        () = tokio::time::sleep(pause) => {}
                        () = shutdown.cancelled() => {}
                    }
                }
            }
            if is_last_attempt {
                return;
            }
        }
    }
}

/// A series of failed deliveries.
struct FailedDeliveries {
    since: Timestamp,
    attempts: u64,
    /// When the problem of the node is reported, or its text is updated.
    next_update: Instant,
}

impl Default for FailedDeliveries {
    fn default() -> Self {
        Self {
            since: Timestamp::now(),
            attempts: 0,
            next_update: Instant::now() + FAILURE_TOLERANCE,
        }
    }
}

impl FailedDeliveries {
    /// Counts a failed delivery. A long series becomes a problem of the node, which is updated at
    /// intervals.
    fn record_failure(&mut self, error: &ReportError, problems: &Problems) {
        self.attempts += 1;
        if Instant::now() < self.next_update {
            return;
        }
        self.next_update = Instant::now() + UPDATE_INTERVAL;
        let Self { since, attempts, .. } = self;
        problems.set(
            ProblemKind::Reports,
            Some(format!(
                "status reports have not reached a manager since {since:.0} ({attempts} attempts): {}",
                error.0
            )),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The status of the pod `d/p` in this phase. In the phase `Pending` the pod is starting.
    fn status(phase: &str) -> Report {
        let status = PodStatus { phase: Some(phase.to_owned()), ..PodStatus::default() };
        let (namespace, name, uid) = ("d".to_owned(), "p".to_owned(), "u".to_owned());
        Report::PodStatus { namespace, name, uid, status: Box::new(status) }
    }

    /// The removal of the same pod.
    fn removed() -> Report {
        Report::PodRemoved { namespace: "d".into(), name: "p".into(), uid: "u".into() }
    }

    /// A normal event with this reason.
    fn event(reason: &'static str) -> Report {
        Report::Event(Box::new(NodeEvent {
            cause: None,
            regarding: ObjectReference::default(),
            warning: false,
            reason: reason.into(),
            message: String::new(),
            at: Timestamp::UNIX_EPOCH,
        }))
    }

    #[test]
    fn the_newest_status_is_sent_before_the_pods_removal() {
        let (mut pending, now) = (PendingReports::default(), Instant::now());
        for report in [removed(), status("Pending"), event("A"), status("Running")] {
            pending.put(report, now);
        }
        assert_eq!(
            pending.take_due(now + STARTING_DELAY),
            [status("Running"), removed(), event("A")]
        );
        assert_eq!((pending.take_due(now + STARTING_DELAY), pending.due(now)), (vec![], None));
    }

    #[test]
    fn requeued_reports_do_not_replace_newer_ones() {
        let (mut pending, now) = (PendingReports::default(), Instant::now());
        pending.put(status("Running"), now);
        pending.put(event("B"), now);
        pending.put_back(vec![status("Pending"), event("A")], now);
        assert_eq!(
            pending.take_due(now + STARTING_DELAY),
            [status("Running"), event("A"), event("B")]
        );
    }

    #[test]
    fn the_status_of_a_starting_pod_is_delayed() {
        let mut pending =
            PendingReports { starting_delay: STARTING_DELAY, ..PendingReports::default() };
        let now = Instant::now();
        let later = |ms| now + Duration::from_millis(ms);
        // The status and the event are sent after 2 s. A newer status does not extend that.
        pending.put(status("Pending"), now);
        pending.put(event("A"), now);
        pending.put(status("Pending"), later(200));
        assert_eq!((pending.due(now), pending.take_due(later(1999))), (Some(later(2000)), vec![]));
        assert_eq!(pending.take_due(later(2000)), [status("Pending"), event("A")]);
        // The status of a running pod replaces the delayed one, and is sent at once.
        pending.put(status("Pending"), later(2100));
        pending.put(event("B"), later(2100));
        pending.put(status("Running"), later(2101));
        assert_eq!(pending.due(later(2101)), Some(later(2101)));
        assert_eq!(pending.take_due(later(2101)), [status("Running")]);
        // A warning is sent at once, with the delayed events before it.
        let Report::Event(mut warning) = event("C") else { panic!("it is an event") };
        warning.warning = true;
        pending.put(Report::Event(warning.clone()), later(2102));
        assert_eq!(pending.take_due(later(2102)), [event("B"), Report::Event(warning)]);
    }

    #[test]
    fn a_pod_with_an_error_does_not_count_as_starting() {
        let is_starting_with = |reason: &str| {
            let state = json!({"waiting": {"reason": reason}});
            let container = json!({"name": "c", "image": "i", "imageID": "", "ready": false,
                "restartCount": 0, "state": state});
            let status = json!({"phase": "Pending", "containerStatuses": [container]});
            is_starting(&serde_json::from_value(status).unwrap())
        };
        assert!(is_starting_with("ContainerCreating") && is_starting_with("PodInitializing"));
        assert!(!is_starting_with("ErrImagePull"));
        assert!(!is_starting_with("CreateContainerConfigError"));
    }

    #[test]
    fn the_number_of_queued_events_is_bounded() {
        let (mut pending, now) = (PendingReports::default(), Instant::now());
        for _ in 0..2 * MAX_EVENTS {
            pending.put(event("A"), now);
        }
        pending.put_back(vec![event("B"); MAX_EVENTS], now);
        assert_eq!(pending.take_due(now + STARTING_DELAY).len(), MAX_EVENTS);
    }

    /// Managers that are away for the first deliveries. After the first successful one, this shuts
    /// down the report queue.
    struct AwayManagers {
        failures_left: Mutex<u32>,
        delivered: Mutex<Vec<Report>>,
        shutdown: CancellationToken,
    }

    impl AwayManagers {
        fn new(failures: u32) -> Self {
            let (failures_left, delivered) = (Mutex::new(failures), Mutex::default());
            Self { failures_left, delivered, shutdown: CancellationToken::new() }
        }
    }

    impl Reports for AwayManagers {
        fn report(&self, reports: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>> {
            Box::pin(async move {
                let mut failures_left = self.failures_left.lock();
                if *failures_left > 0 {
                    *failures_left -= 1;
                    return Err(ReportError("away".into()));
                }
                self.delivered.lock().extend(reports);
                self.shutdown.cancel();
                Ok(())
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failed_deliveries_are_retried() {
        let (report_queue, managers) = (ReportQueue::default(), AwayManagers::new(3));
        report_queue.put(status("Running"));
        report_queue.run(&managers, &Problems::default(), managers.shutdown.clone()).await;
        assert_eq!(*managers.delivered.lock(), [status("Running")]);
    }

    #[tokio::test(start_paused = true)]
    async fn long_delivery_failures_are_a_problem_with_rare_updates() {
        let problems = Problems::default();
        let mut changes = problems.subscribe();
        let (report_queue, managers) = (ReportQueue::default(), AwayManagers::new(600));
        report_queue.put(status("Running"));
        let mut reported = Vec::new();
        let deliveries = report_queue.run(&managers, &problems, managers.shutdown.clone());
        let collect_problems = async {
            loop {
                changes.changed().await.unwrap();
                let problem = changes.borrow_and_update().get(&ProblemKind::Reports).cloned();
                // It is solved at the end.
                let Some(problem) = problem else { return };
                reported.push(problem);
            }
        };
        tokio::join!(deliveries, collect_problems);
        // 600 attempts, 1.5 to 2 s apart, take about 1050 s: the problem is reported after 10 s,
        // and updated every 300 s.
        assert_eq!(reported.len(), 4, "{reported:?}");
        assert!(reported[0].contains("away") && reported[0].contains("attempts"), "{reported:?}");
    }
}
