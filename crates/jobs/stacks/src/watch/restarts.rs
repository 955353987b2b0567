//! Notices when a database restarts by itself, and keeps that in the stack's status for a while.
//!
//! A pod's status shows that a server has exited. But PostgreSQL also restarts within its container
//! when one of its processes crashes. Each new PostgreSQL server is also checked for stale indexes.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pontoon_compose::databases::DatabaseService;
use pontoon_data_wire::database::{DatabaseServer, EngineError};
use pontoon_model::task_runs;
use pontoon_stack_types::{PostgresInstance, ServerRestart, ServerStatus, StackDatabase};
use serde_json::{Map, json};
use tokio::time::{Instant, sleep};

use crate::apply::handle::StackHandle;
use crate::read::databases::server::RunningServer;
use crate::read::databases::state::read;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A new server is checked sooner, because a crash before its first check goes unnoticed.
const START_INTERVAL: Duration = Duration::from_secs(5);
/// How often stale indexes are checked again, because a user may rebuild them by hand.
const STALE_INTERVAL: Duration = Duration::from_mins(5);
/// The most databases with stale indexes that the status names.
const STALE_DATABASES_MAX: usize = 10;
/// How long a restart is a problem.
const REPORTED_FOR: SignedDuration = SignedDuration::from_hours(1);
/// The reasons of a container that ended with its node. The node has its own alert for that.
const NODE_REASONS: [&str; 2] = ["ContainerStatusUnknown", "Interrupted"];

/// What a check has found out about a server.
#[derive(Clone, Copy, Default)]
struct Observation {
    instance: Option<PostgresInstance>,
    last_exit: Option<ServerRestart>,
}

/// The last check of a server's indexes.
struct IndexCheck {
    instance: PostgresInstance,
    at: Instant,
}

/// Returns if the stack has no database. The reconciler ends it before each deployment.
pub(crate) async fn watch_restarts(handle: &StackHandle) {
    let Some(running) = handle.retry(|| read(&handle.host, &handle.name)).await else { return };
    let services = running.services().await.unwrap_or_default();
    let mut known = running.stack.status.servers;
    let records = &running.version.controls.databases;
    let began = Timestamp::now();

    let mut index_checks: BTreeMap<&str, IndexCheck> = BTreeMap::new();
    let mut interval = START_INTERVAL;
    while !(services.is_empty() && known.is_empty()) {
        sleep(interval).await;
        interval = CHECK_INTERVAL;

        let mut servers = BTreeMap::new();
        for service in &services {
            let mut observation = observe(handle, service).await;
            let record = records.get(&service.name);
            observation
                .last_exit
                .take_if(|exit| record.is_some_and(|it| is_planned(exit, it, began)));
            let before = known.get(&service.name).cloned().unwrap_or_default();
            let mut status = next_status(&before, observation, Timestamp::now());
            let is_due = |instance: &PostgresInstance| {
                index_checks.get(service.name.as_str()).is_none_or(|last| {
                    last.instance != *instance
                        || (!status.stale_indexes.is_empty() && last.at.elapsed() >= STALE_INTERVAL)
                })
            };
            if let Some(instance) = observation.instance.filter(is_due)
                && check_indexes(handle, service, &mut status).await
            {
                index_checks.insert(&service.name, IndexCheck { instance, at: Instant::now() });
            }
            if status != ServerStatus::default() {
                servers.insert(service.name.clone(), status);
            }
        }
        if servers != known {
            match handle.patch_status(json!({"servers": merge_patch(&known, &servers)})).await {
                Ok(()) => known = servers,
                Err(error) => tracing::debug!(%error, "cannot save the status of the databases"),
            }
        }
    }
}

async fn observe(handle: &StackHandle, service: &DatabaseService) -> Observation {
    let running = RunningServer::find(&handle.name, &service.name, &handle.host.view.read());
    let Some(RunningServer { pod, .. }) = running else { return Observation::default() };
    let instance = match DatabaseServer::new(&handle.host.volumes.dialer, service.engine, &pod) {
        Ok(server) => server.postgres_instance().await.ok().flatten(),
        Err(_) => None,
    };
    Observation { instance, last_exit: last_exit(&pod) }
}

/// A switchover shuts a server down, and its pod still shows that after the standby's removal.
/// `began` is after the last deployment.
fn is_planned(exit: &ServerRestart, record: &StackDatabase, began: Timestamp) -> bool {
    let had_standby = record.last_epoch > 0 && exit.at < began;
    exit.exit_code == Some(0) && (record.standby.is_some() || had_standby)
}

/// Returns false if the server should be asked again soon.
async fn check_indexes(
    handle: &StackHandle,
    service: &DatabaseService,
    status: &mut ServerStatus,
) -> bool {
    let running = RunningServer::find(&handle.name, &service.name, &handle.host.view.read());
    let dialer = &handle.host.volumes.dialer;
    let server = running.and_then(|it| DatabaseServer::new(dialer, service.engine, &it.pod).ok());
    let Some(server) = server else { return false };
    let check = async {
        let stale = server.databases_with_stale_indexes().await;
        status.read_only = server.has_failed_rebuild().await?;
        stale
    };
    let stale = check.await;
    match stale {
        Ok(mut databases) => {
            databases.sort();
            databases.truncate(STALE_DATABASES_MAX);
            status.stale_indexes = databases;
        }
        Err(EngineError::NotReady { .. } | EngineError::Unreachable { .. }) => return false,
        Err(error) => {
            let (stack, database) = (handle.name.label(), &service.name);
            tracing::info!(stack, database, %error, "cannot check the sort order of a database");
        }
    }
    true
}

/// The exit after which the pod's container was started again.
fn last_exit(pod: &Pod) -> Option<ServerRestart> {
    let present = task_runs::present(pod);
    let run = task_runs::ended(pod).into_iter().rfind(|run| run.number < present)?;
    let restart = ServerRestart { at: run.end.finished_at?.0, exit_code: Some(run.end.exit_code) };
    (!NODE_REASONS.contains(&run.end.reason.as_deref().unwrap_or_default())).then_some(restart)
}

fn next_status(known: &ServerStatus, observation: Observation, now: Timestamp) -> ServerStatus {
    let known_crash = known.restart.filter(|restart| restart.exit_code.is_none());
    let crash = match (known.instance, observation.instance) {
        (Some(old), Some(new)) if old.started_at != new.started_at => None,
        (Some(old), Some(new)) if old != new => Some(ServerRestart { at: now, exit_code: None }),
        _ => known_crash,
    };
    let restart = crash.into_iter().chain(observation.last_exit).max_by_key(|restart| restart.at);
    ServerStatus {
        instance: observation.instance.or(known.instance),
        restart: restart.filter(|restart| now.duration_since(restart.at) < REPORTED_FOR),
        ..known.clone()
    }
}

/// A JSON merge patch only removes what it sets to null.
fn merge_patch(
    old: &BTreeMap<String, ServerStatus>,
    new: &BTreeMap<String, ServerStatus>,
) -> Map<String, serde_json::Value> {
    let value = |server: &ServerStatus| {
        let stale = Some(&server.stale_indexes).filter(|names| !names.is_empty());
        json!({
            "instance": server.instance,
            "restart": server.restart,
            "staleIndexes": stale,
            "readOnly": server.read_only.then_some(true),
        })
    };
    old.keys()
        .chain(new.keys())
        .map(|name| (name.clone(), json!(new.get(name).map(value))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn seen(started_at: i64, memory_id: u64) -> Observation {
        Observation { instance: Some(PostgresInstance { started_at, memory_id }), last_exit: None }
    }

    #[test]
    fn a_crash_is_reported_for_an_hour_or_until_the_server_is_replaced() {
        let crash = Some(ServerRestart { at: at(200), exit_code: None });
        let mut status = ServerStatus::default();
        for (now, observation, expected) in [
            (100, seen(90, 0), None),
            (130, Observation::default(), None),
            (200, seen(90, 1), crash),
            (230, Observation::default(), crash),
            (3_799, seen(90, 1), crash),
            (3_800, seen(90, 1), None),
            (4_000, seen(90, 2), Some(ServerRestart { at: at(4_000), exit_code: None })),
            (4_030, seen(4_010, 3), None),
        ] {
            status = next_status(&status, observation, at(now));
            assert_eq!(status.restart, expected, "at {now}");
        }
    }

    #[test]
    fn a_switchover_is_no_restart_after_the_standby_is_removed() {
        let exit = |second, code| ServerRestart { at: at(second), exit_code: Some(code) };
        let record = StackDatabase { last_epoch: 7, ..StackDatabase::default() };
        assert!(is_planned(&exit(50, 0), &record, at(100)));
        assert!(!is_planned(&exit(150, 0), &record, at(100)));
        assert!(!is_planned(&exit(50, 1), &record, at(100)));
        assert!(!is_planned(&exit(50, 0), &StackDatabase::default(), at(100)));
    }

    #[test]
    fn any_exit_is_a_restart_except_for_a_reboot() {
        for (reason, code, expected) in
            [("Error", 1, Some(1)), ("Completed", 0, Some(0)), ("Interrupted", 0, None)]
        {
            let end = json!({"reason": reason, "exitCode": code, "finishedAt": at(50)});
            let container = json!({
                "name": "db", "image": "redis", "imageID": "", "ready": true, "restartCount": 1,
                "state": {"running": {}}, "lastState": {"terminated": end},
            });
            let pod = json!({
                "spec": {"containers": [{"name": "db"}]},
                "status": {"containerStatuses": [container]},
            });
            let last_exit = last_exit(&serde_json::from_value(pod).unwrap());

            let observation = Observation { instance: None, last_exit };
            let status = next_status(&ServerStatus::default(), observation, at(60));
            assert_eq!(status.restart.and_then(|restart| restart.exit_code), expected, "{reason}");
        }
    }
}
