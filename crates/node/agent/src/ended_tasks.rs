//! The logs of Docker's tasks that have ended, for `docker service logs`. A pod has only those of
//! its last two runs, and takes them with it, while the history of a service is longer.
//!
//! Each task has a directory, whose name says all about it: `NUMBER.CONTAINER_ID.STREAMS.PLACE`.
//! The place is `SLOT.SERVICE`, and the numbers count up. Nothing is synced to disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::containers;
use pontoon_files::is_safe_file_name;
use pontoon_model::docker::{SwarmSettings, TaskRestartPolicy, annotation, service_id, task_slot};
use pontoon_model::names::{ANNOTATION_RESTART, ANNOTATION_SWARM, LABEL_DOCKER_SERVICE};
use pontoon_model::task_id::container_id;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

/// The directory in the data directory.
pub(crate) const DIRECTORY: &str = "ended-tasks";
/// Swarm's default for the tasks in the history of a slot, the present one included.
const DEFAULT_HISTORY: i64 = 5;
/// The most ended tasks of a slot, as in the managers' history, and of the node.
const SLOT_MAX: u32 = 100;
const NODE_MAX: usize = 1000;
/// How long the logs of a service stay after its last pod has left the node. A node does not learn
/// whether the service still exists.
const KEEP_WITHOUT_PODS: Duration = Duration::from_secs(60 * 60);
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
const TERMINAL: &str = "terminal";
const PIPES: &str = "pipes";
/// Held while the directory is changed.
static CHANGING: Mutex<()> = Mutex::new(());

/// The log of a task that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedTaskLog {
    /// The newest file.
    pub path: PathBuf,
    pub has_terminal: bool,
}

/// The ended tasks of a node.
#[derive(Clone, Debug)]
pub struct EndedTasks(PathBuf);

/// The directory of one task.
struct Entry {
    path: PathBuf,
    number: u64,
    container: String,
    has_terminal: bool,
    place: String,
}

impl Entry {
    fn parse(path: PathBuf) -> Option<Self> {
        let mut parts = path.file_name()?.to_str()?.splitn(4, '.');
        let (number, container) = (parts.next()?.parse().ok()?, parts.next()?.to_owned());
        let (has_terminal, place) = (parts.next()? == TERMINAL, parts.next()?.to_owned());
        Some(Self { path, number, container, has_terminal, place })
    }

    fn service(&self) -> &str {
        self.place.split_once('.').unwrap_or_default().1
    }
}

impl EndedTasks {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join(DIRECTORY))
    }

    /// The log of the task whose container had this full ID. Blocking.
    #[must_use]
    pub fn log(&self, container: &str) -> Option<EndedTaskLog> {
        let entry = self.entries().into_iter().find(|entry| entry.container == container)?;
        let mut files = fs::read_dir(&entry.path).ok()?.flatten().map(|file| file.path());
        let path = files.find(|file| file.extension().is_some_and(|suffix| suffix == "log"))?;
        Some(EndedTaskLog { path, has_terminal: entry.has_terminal })
    }

    /// Moves the log files of a run here, and keeps the last `history` tasks of its slot. Blocking.
    pub(crate) fn keep(
        &self,
        pod: &Pod,
        run: u32,
        files: &[PathBuf],
        history: u32,
    ) -> io::Result<()> {
        let (Some(service), Some(container)) = (service_of(pod), containers(pod).first()) else {
            return files.iter().try_for_each(fs::remove_file);
        };
        let id =
            container_id(pod.metadata.uid.as_deref().unwrap_or_default(), &container.name, run);
        let streams = if container.tty == Some(true) { TERMINAL } else { PIPES };
        let slot: u64 = task_slot(&pod.metadata).and_then(|slot| slot.parse().ok()).unwrap_or(0);
        let place = format!("{slot}.{service}");

        let _guard = CHANGING.lock();
        let number = self.entries().first().map_or(0, |newest| newest.number.saturating_add(1));
        let directory = self.0.join(format!("{number}.{id}.{streams}.{place}"));
        fs::create_dir_all(&directory)?;
        for file in files {
            fs::rename(file, directory.join(file.file_name().unwrap_or_default()))?;
        }

        let mut in_slot = 0;
        for (position, entry) in self.entries().into_iter().enumerate() {
            let is_in_slot = entry.place == place;
            in_slot += u32::from(is_in_slot);
            if position >= NODE_MAX || (is_in_slot && in_slot > history) {
                fs::remove_dir_all(entry.path)?;
            }
        }
        Ok(())
    }

    /// Removes the logs of services that have left the node, and all logs while the disk is full.
    pub(crate) async fn sweep(
        self,
        assignments: watch::Receiver<Arc<Assignments>>,
        is_disk_full: impl Fn() -> bool,
    ) {
        let mut gone_since = BTreeMap::new();
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let newest = assignments.borrow().clone();
            let (tasks, is_full, now) = (self.clone(), is_disk_full(), Instant::now());
            let work = move || {
                let _guard = CHANGING.lock();
                let entries = tasks.entries();
                let gone_since = gone_services(&entries, &newest, &gone_since, now);
                let has_expired = |since: &Instant| now - *since >= KEEP_WITHOUT_PODS;
                for entry in entries {
                    if (is_full || gone_since.get(entry.service()).is_some_and(has_expired))
                        && let Err(error) = fs::remove_dir_all(&entry.path)
                    {
                        warn!(path = %entry.path.display(), %error, "cannot remove a task's log");
                    }
                }
                gone_since
            };
            gone_since = pontoon_blocking::spawn(work).await.unwrap_or_default();
        }
    }

    /// Newest first.
    fn entries(&self) -> Vec<Entry> {
        let paths = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|one| one.path());
        let mut entries: Vec<Entry> = paths.filter_map(Entry::parse).collect();
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.number));
        entries
    }
}

/// Since when each service with ended tasks has had no pod on the node.
fn gone_services(
    entries: &[Entry],
    assignments: &Assignments,
    before: &BTreeMap<String, Instant>,
    now: Instant,
) -> BTreeMap<String, Instant> {
    if entries.is_empty() || !assignments.complete {
        return BTreeMap::new();
    }
    let present: BTreeSet<_> =
        assignments.pods.values().filter_map(|pod| service_of(pod)).collect();
    let gone = entries.iter().map(Entry::service).filter(|service| !present.contains(*service));
    gone.map(|service| (service.to_owned(), before.get(service).copied().unwrap_or(now))).collect()
}

/// The ID of a pod's service or, in a pod of an earlier version, its name.
fn service_of(pod: &Pod) -> Option<String> {
    let name = pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
    service_id(&pod.metadata).or_else(|| is_safe_file_name(name).then(|| name.clone()))
}

/// How many ended tasks the managers list for the pod's slot. As in Swarm, a limit of restarts
/// overrides the cluster's `--task-history-limit`.
pub(crate) fn history_length(pod: &Pod, assignments: &Assignments) -> u32 {
    let policy: TaskRestartPolicy =
        annotation(pod.metadata.annotations.as_ref(), ANNOTATION_RESTART).unwrap_or_default();
    let swarm: SwarmSettings =
        annotation(assignments.settings(), ANNOTATION_SWARM).unwrap_or_default();
    let tasks = u64::try_from(swarm.task_history_limit.unwrap_or(DEFAULT_HISTORY));
    let of_cluster = tasks.map_or(u64::MAX, |tasks| tasks.saturating_sub(1));
    let length = policy.max_attempts.filter(|attempts| *attempts > 0).unwrap_or(of_cluster);
    u32::try_from(length).unwrap_or(SLOT_MAX).min(SLOT_MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use pontoon_model::names::ANNOTATION_SLOT;
    use serde_json::json;

    use super::*;

    fn pod(service: &str, slot: &str) -> Pod {
        let metadata = json!({
            "uid": format!("{service}-{slot}"), "labels": {LABEL_DOCKER_SERVICE: service},
            "annotations": {ANNOTATION_SLOT: slot},
        });
        let spec = json!({"containers": [{"name": "c", "tty": true}]});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    /// Keeps a run with a rotated log, in a history of two tasks.
    fn end(data_dir: &Path, pod: &Pod, run: u32) {
        let files = [".log.1", ".log"].map(|suffix| data_dir.join(format!("{run}{suffix}")));
        files.iter().for_each(|file| fs::write(file, "text").unwrap());
        EndedTasks::new(data_dir).keep(pod, run, &files, 2).unwrap();
    }

    fn log(data_dir: &Path, uid: &str, run: u32) -> Option<EndedTaskLog> {
        EndedTasks::new(data_dir).log(&container_id(uid, "c", run))
    }

    #[test]
    fn each_slot_keeps_its_last_tasks() {
        let dir = tempfile::tempdir().unwrap();
        end(dir.path(), &pod("web", "2"), 0);
        (0..12).for_each(|run| end(dir.path(), &pod("web", "1"), run));

        let kept = (0..12).filter(|run| log(dir.path(), "web-1", *run).is_some());
        assert_eq!(Vec::from_iter(kept), [10, 11]);
        let other = log(dir.path(), "web-2", 0).unwrap();
        assert!(other.has_terminal && other.path.ends_with("0.log"), "{other:?}");
        assert!(other.path.with_file_name("0.log.1").exists());
    }

    #[test]
    fn the_history_is_as_long_as_that_of_the_managers() {
        for (swarm, restart, expected) in [
            (json!({}), json!({}), 4),
            (json!({"taskHistoryLimit": 10}), json!({"maxAttempts": 0}), 9),
            (json!({"taskHistoryLimit": 0}), json!({}), 0),
            (json!({"taskHistoryLimit": -1}), json!({}), 100),
            (json!({}), json!({"maxAttempts": 7}), 7),
        ] {
            let object = |name: &str, value: &serde_json::Value| json!({"metadata": {"annotations": {name: value.to_string()}}});
            let system = serde_json::from_value(object(ANNOTATION_SWARM, &swarm)).unwrap();
            let all = Assignments { system: Some(Arc::new(system)), ..Assignments::default() };
            let pod = serde_json::from_value(object(ANNOTATION_RESTART, &restart)).unwrap();
            assert_eq!(history_length(&pod, &all), expected, "{swarm} {restart}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn logs_go_after_their_service_or_with_a_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        end(dir.path(), &pod("web", "1"), 0);
        end(dir.path(), &pod("gone", "1"), 0);
        let kept = || ["web-1", "gone-1"].map(|uid| log(dir.path(), uid, 0).is_some());
        let mut all = Assignments { complete: true, ..Assignments::default() };
        all.pods.insert(("default".to_owned(), "web".to_owned()), Arc::new(pod("web", "2")));
        let (_sender, assignments) = watch::channel(Arc::new(all));
        let is_full = Arc::new(AtomicBool::new(false));
        let seen = is_full.clone();
        let is_disk_full = move || seen.load(Ordering::Relaxed);
        tokio::spawn(EndedTasks::new(dir.path()).sweep(assignments, is_disk_full));

        tokio::time::sleep(KEEP_WITHOUT_PODS / 2).await;
        assert_eq!(kept(), [true, true]);
        tokio::time::sleep(KEEP_WITHOUT_PODS).await;
        assert_eq!(kept(), [true, false]);
        is_full.store(true, Ordering::Relaxed);
        tokio::time::sleep(SWEEP_INTERVAL * 3).await;
        assert_eq!(kept(), [false, false]);
    }
}
