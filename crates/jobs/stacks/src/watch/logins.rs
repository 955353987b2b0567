//! Checks a stack's database servers between deployments. That notices a password which was changed
//! by hand, sets passwords again after a restore, and disables the logins of deleted stacks. It also
//! ends a read-only mode and removes a copy that no operation owns.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_compose::databases::DatabaseService;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{StackDeployment, StackVersion};
use serde_json::{Map, json};
use tokio::time::{Instant, sleep};

use crate::apply::databases::attached::{attached_logins, users_of};
use crate::apply::databases::copies::remove_abandoned;
use crate::apply::databases::fences::lift_abandoned;
use crate::apply::databases::logins::{Login, Logins};
use crate::apply::handle::StackHandle;
use crate::read::databases::DatabaseError;
use crate::read::databases::rules::Occasion;
use crate::read::databases::server::RunningServer;
use crate::read::databases::state::{list, read};
use crate::read::host::StackHost;

/// How often the view is compared, to notice that a server has started.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY: Schedule = Schedule::new(LOOK_INTERVAL, CHECK_INTERVAL);
/// A server that is still starting isn't reported as read-only before this many retries.
const RETRIES_BEFORE_PROBLEM: u32 = 4;

/// Returns if the stack has no database. The reconciler ends it before each deployment.
pub(crate) async fn watch_logins(handle: &StackHandle) {
    let (host, name) = (&*handle.host, &handle.name);
    let Some(running) = handle.retry(|| read(host, name)).await else { return };
    let services = running.services().await.unwrap_or_default();
    let version = running.version;
    if services.is_empty() {
        report_read_only(handle, BTreeMap::new()).await;
        return;
    }

    let began = Instant::now();
    let mut backoff = RETRY.start();
    let mut renewed = Vec::new();
    loop {
        let checked = servers(host, name, &services);
        let mut has_failed = false;
        let mut read_only = BTreeMap::new();
        for service in &services {
            let lifted = Box::pin(lift_abandoned(host, name, service)).await;
            if let Err(DatabaseError::ReadOnly(cause)) = &lifted
                && (!cause.is_transient() || backoff.retries() >= RETRIES_BEFORE_PROBLEM)
            {
                read_only.insert(service.name.clone(), cause.to_string());
            }
            let mut result = lifted;
            if !handle.stack.borrow().status.logins.is_empty() {
                result = result.and(check(host, name, &version, service, checked != renewed).await);
            }
            // A removal is a deployment, which restarts this loop even if it fails.
            if began.elapsed() >= CHECK_INTERVAL {
                result = remove_abandoned(host, name, &version, &service.name).await.and(result);
            }
            match result {
                Ok(()) | Err(DatabaseError::NotRunning { .. }) => {}
                Err(error) => {
                    let (stack, database) = (name.label(), &service.name);
                    tracing::debug!(stack, database, %error, "cannot check a database");
                    has_failed = true;
                }
            }
        }
        if !has_failed || !read_only.is_empty() || backoff.retries() >= RETRIES_BEFORE_PROBLEM {
            report_read_only(handle, read_only).await;
        }
        if !has_failed {
            backoff.reset();
            renewed.clone_from(&checked);
        }

        let due = Instant::now() + if has_failed { backoff.next_delay() } else { CHECK_INTERVAL };
        while Instant::now() < due {
            sleep(LOOK_INTERVAL).await;
            if servers(host, name, &services) != checked {
                backoff.reset();
                break;
            }
        }
    }
}

/// Never returns. A deployment's migrations, passwords and health checks may need to write.
pub(crate) async fn lift_fences_during(handle: &StackHandle, deployment: &StackDeployment) {
    let (host, name) = (&*handle.host, &handle.name);
    let services = match deployment.is_database_change() {
        true => Vec::new(),
        false => list(deployment).await.unwrap_or_default(),
    };
    let mut checked = Vec::new();
    while !services.is_empty() {
        sleep(LOOK_INTERVAL).await;
        let present = servers(host, name, &services);
        if present == checked {
            continue;
        }
        checked = present;
        for service in &services {
            if Box::pin(lift_abandoned(host, name, service)).await.is_err() {
                checked.clear();
            }
        }
    }
    std::future::pending().await
}

/// Saves why databases can't be made writable. After a failure, the next check tries again.
async fn report_read_only(handle: &StackHandle, causes: BTreeMap<String, String>) {
    let known = handle.stack.borrow().status.read_only.clone();
    if known == causes {
        return;
    }
    // A JSON merge patch only removes what it sets to null.
    let names = known.keys().chain(causes.keys());
    let patch = Map::from_iter(names.map(|name| (name.clone(), json!(causes.get(name)))));
    if let Err(error) = handle.patch_status(json!({"readOnly": patch})).await {
        tracing::debug!(%error, "cannot save which databases are read-only");
    }
}

/// Changes when a server gets another container or other data.
fn servers(host: &StackHost, stack: &StackName, services: &[DatabaseService]) -> Vec<String> {
    let cache = host.view.read();
    let running = services.iter().filter_map(|it| RunningServer::find(stack, &it.name, &cache));
    let describe = |RunningServer { pod, data }| {
        format!("{:?} {} {} {data}", pod.metadata.uid, pod.restarts(), pod.is_ready())
    };
    running.map(describe).collect()
}

/// One failure doesn't keep the other logins from being checked.
async fn check(
    host: &StackHost,
    stack: &StackName,
    version: &StackVersion,
    service: &DatabaseService,
    is_new_container: bool,
) -> Result<(), DatabaseError> {
    // The records come first. A login that is attached later then has none, and isn't disabled.
    let mut logins = Logins::read(host, stack).await?;
    logins.find(&service.name)?;
    let mut wanted = Login::own(&stack.name, version, service);
    wanted.extend(attached_logins(host, &logins, &service.name).await?);

    let mut result = Ok(());
    for login in &wanted {
        if logins.state(login).is_some() {
            result = result.and(logins.sync(login, Occasion::Check).await);
        }
        if is_new_container {
            result = result.and(logins.renew(login).await);
        }
    }
    for user in users_of(&logins, &service.name) {
        let own = Vec::from_iter(wanted.iter().filter(|it| it.created_for == user).cloned());
        result =
            result.and(logins.disable_others(&service.name, service.engine, &user, &own).await);
    }
    result
}
