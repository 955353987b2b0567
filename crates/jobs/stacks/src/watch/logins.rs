//! Checks a stack's database passwords between deployments. That notices a password which was
//! changed by hand, sets passwords again after a restore, and disables the logins of deleted stacks.

use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_compose::databases::DatabaseService;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;
use tokio::time::{Instant, sleep};

use crate::apply::databases::attached::{attached_logins, users_of};
use crate::apply::databases::logins::{Login, Logins};
use crate::apply::handle::StackHandle;
use crate::read::databases::DatabaseError;
use crate::read::databases::rules::Occasion;
use crate::read::databases::server::RunningServer;
use crate::read::databases::state::read;
use crate::read::host::StackHost;

/// How often the view is compared, to notice that a server has started.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY: Schedule = Schedule::new(LOOK_INTERVAL, CHECK_INTERVAL);

/// Never returns. The reconciler ends it before each deployment.
pub(crate) async fn watch_logins(handle: &StackHandle) {
    let (host, name) = (&*handle.host, &handle.name);
    handle.wait_for(|stack| !stack.status.logins.is_empty()).await;
    let Some(running) = handle.retry(|| read(host, name)).await else {
        return std::future::pending().await;
    };
    let services = running.services().await.unwrap_or_default();
    let version = running.version;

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
