//! Waits while PostgreSQL rebuilds its indexes for a new image. Without a health check, its replica
//! counts as running meanwhile, although it accepts no connections and may still give up.

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_compose::{DesiredService, StackEvent};
use pontoon_data_wire::database::DatabaseServer;
use pontoon_stack_types::DatabaseEngine;
use tokio::time::{Instant, sleep};

use super::progress::has_failed;
use super::watch::tasks_of;
use super::{Rollout, failure};
use crate::read::databases::server::RunningServer;

const POLL: Schedule = Schedule::new(Duration::from_millis(200), Duration::from_secs(2));
/// How long a server may show no sign of a check. Some never accept connections, as a standby can.
const SILENCE_MAX: Duration = Duration::from_secs(30);

impl Rollout<'_> {
    /// Call this once the service's new replica runs.
    pub(crate) async fn wait_for_indexes(&self, service: &DesiredService) -> Result<(), String> {
        let name = &service.spec.name;
        let failed_tasks =
            || tasks_of(self.account, service).into_iter().filter(|task| has_failed(&task.status));
        let earlier = BTreeSet::from_iter(failed_tasks().map(|task| task.id));
        let began = Instant::now();
        let mut last_sign = began;
        let mut backoff = POLL.start();

        while last_sign.elapsed() < SILENCE_MAX {
            match self.is_checking_indexes(service).await {
                Some(false) => break,
                Some(true) => {
                    last_sign = Instant::now();
                    (self.report)(StackEvent::Waiting(format!("{name} to rebuild its indexes")));
                }
                None => {}
            }
            if let Some(task) = failed_tasks().find(|task| !earlier.contains(&task.id)) {
                return Err(
                    failure::describe(self.account.host, service, &task, self.timeout).await
                );
            }
            if last_sign > began && began.elapsed() >= self.timeout {
                return Err(format!(
                    "{}: {name} has not rebuilt its indexes for the new image after {} s. To wait \
                     longer, deploy with --timeout",
                    service.place,
                    self.timeout.as_secs()
                ));
            }
            sleep(backoff.next_delay()).await;
        }
        Ok(())
    }

    /// `None` if the server may still come to its check.
    async fn is_checking_indexes(&self, service: &DesiredService) -> Option<bool> {
        let host = self.account.host;
        let running = RunningServer::find(self.account.stack, &service.name, &host.view.read())?;
        let server =
            DatabaseServer::new(&host.volumes.dialer, DatabaseEngine::Postgres, &running.pod);
        match server.ok()?.is_checking_indexes().await {
            Err(error) if error.is_transient() => None,
            result => Some(result == Ok(true)),
        }
    }
}
