//! Checks a stack's database passwords between deployments. That notices a password which was
//! changed by hand, sets passwords again after a restore, and disables the logins of deleted stacks.

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_compose::databases::DatabaseService;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::{StackName, StackVersion};
use tokio::time::{Instant, sleep};

use super::DatabaseError;
use super::logins::{Login, Logins};
use super::rules::Occasion;
use super::server::RunningServer;
use super::state::{list, load, read};
use crate::keeper::Keeper;
use crate::{StackHost, history};

/// How often the view is compared, to notice that a server has started.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY: Schedule = Schedule::new(LOOK_INTERVAL, CHECK_INTERVAL);

/// Never returns. The keeper ends it before each deployment.
pub(crate) async fn watch_logins(keeper: &Keeper) {
    let (host, name) = (&*keeper.host, &keeper.name);
    keeper.wait_for(|stack| !stack.status.logins.is_empty()).await;
    let running = keeper.retry(|| read(host, name)).await;
    let version = running.map(|running| running.version).unwrap_or_default();
    let services = list(name, &version).await.unwrap_or_default();

    let mut backoff = RETRY.start();
    let mut renewed = Vec::new();
    loop {
        let checked = servers(host, name, &services);
        let mut has_failed = false;
        for service in &services {
            match check(host, name, &version, service, checked != renewed).await {
                Ok(()) | Err(DatabaseError::NotRunning { .. }) => {}
                Err(error) => {
                    let (stack, database) = (name.label(), &service.name);
                    tracing::debug!(stack, database, %error, "cannot check the logins");
                    has_failed = true;
                }
            }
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

/// The stacks for which logins to a database were generated.
fn users_of(logins: &Logins<'_>, database: &str) -> BTreeSet<String> {
    let known = logins.known.values().filter(|known| known.database == database);
    known.map(|known| known.created_for.clone()).filter(|stack| !stack.is_empty()).collect()
}

/// The logins with which other stacks use a database, or are about to.
pub(super) async fn attached_logins(
    host: &StackHost,
    logins: &Logins<'_>,
    database: &str,
) -> Result<Vec<Login>, DatabaseError> {
    let owner = &logins.stack;
    let mut users = users_of(logins, database);
    users.remove(&owner.name);

    let mut attached = Vec::new();
    for user in users {
        let found = load(host, &StackName::new(&owner.namespace, &user)).await?;
        let history = found.map(|(_, history)| history).unwrap_or_default();
        let unfinished = history.last().filter(|last| !last.status.phase.is_final());
        for deployment in history::current(&history).into_iter().chain(unfinished) {
            attached.extend(Login::attached(&user, &deployment.spec.version, &owner.name));
        }
    }
    attached.retain(|login| login.database == database);
    attached.dedup();
    Ok(attached)
}
