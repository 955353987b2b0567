//! The part of a deployment that is about databases. New passwords are set before anything uses
//! them, and replaced logins are disabled after nothing does. Every step can be repeated.

pub(crate) mod change;
mod finish;
mod read_only;

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_cache::Cache;
use pontoon_compose::databases::{DatabaseService, copy_name, service_name};
use pontoon_compose::{DesiredService, StackEvent};
use pontoon_data_wire::database::DatabaseServer;
use pontoon_docker_types::app::AppService;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{
    Adjustment, DatabaseData, DatabaseEngine, LoginState, Stack, StackControls, StackDeployment,
    StackVersion,
};
use tokio::time::{Instant, sleep};

use super::attached::attached_logins;
use super::logins::{Login, Logins};
use crate::apply::cleanup;
use crate::apply::rollout::Rollout;
use crate::plan::runs;
use crate::read::databases::rules::Occasion;
use crate::read::databases::server::RunningServer;
use crate::read::databases::state::list;
use crate::read::databases::{DatabaseError, server};
use crate::shared::workloads::present_spec;

const RETRY: Schedule = Schedule::new(Duration::from_millis(200), Duration::from_secs(2));
/// How long a server may take to respond when the deployment can go on without it.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a server that was running before, and is only checked.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct DatabaseRollout<'r> {
    pub rollout: Rollout<'r>,
    pub version: &'r StackVersion,
    /// The version that it replaces. In a rollback, that is the failed one.
    pub replaced: Option<&'r StackVersion>,
    /// The last deployment that has succeeded.
    pub current: Option<&'r StackDeployment>,
    pub is_rollback: bool,
}

fn data_of<'c>(controls: &'c StackControls, database: &str) -> Option<&'c DatabaseData> {
    controls.databases.get(database)?.data.as_ref()
}

fn copy_of<'c>(controls: &'c StackControls, database: &str) -> Option<&'c DatabaseData> {
    Some(&controls.databases.get(database)?.copy.as_ref()?.data)
}

impl DatabaseRollout<'_> {
    fn name(&self) -> &StackName {
        &self.rollout.desired.name
    }

    fn occasion(&self) -> Occasion {
        if self.is_rollback { Occasion::Rollback } else { Occasion::Deployment }
    }

    /// The adjustment that is being deployed or rolled back.
    fn adjustment(&self) -> Option<&Adjustment> {
        let asked = if self.is_rollback { self.replaced? } else { self.version };
        asked.controls.adjustment.as_ref()
    }

    /// Updates the services, as the deployment or its rollback requires.
    pub(crate) async fn update_services(&self) -> Result<(), String> {
        match self.adjustment() {
            Some(Adjustment::Database(_)) => self.apply_change().await,
            Some(adjustment) if !self.is_rollback => self.rollout.adjust(adjustment).await,
            _ => self.rollout.replace_services().await,
        }
    }

    fn replaced_controls(&self) -> StackControls {
        self.replaced.map(|replaced| replaced.controls.clone()).unwrap_or_default()
    }

    fn report(&self, event: StackEvent) {
        (self.rollout.report)(event);
    }

    fn is_running(&self, service: &str) -> bool {
        let mut services = self.rollout.desired.services.iter();
        services.any(|it| it.name == service && it.spec.mode.tasks_at_once() != Some(0))
    }

    async fn logins_of(&self, stack: &str) -> Result<Logins<'_>, DatabaseError> {
        let name = StackName::new(&self.name().namespace, stack);
        let deadline = Instant::now() + OPTIONAL_TIMEOUT;
        let mut backoff = RETRY.start();
        loop {
            match Logins::read(self.rollout.account.host, &name).await {
                Err(error) if error.is_transient() && Instant::now() < deadline => {}
                result => return result,
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// The stacks whose databases this version or the replaced one has attached.
    fn owners(&self) -> BTreeSet<String> {
        let versions = self.replaced.into_iter().chain([self.version]);
        let attached = versions.flat_map(|version| version.controls.attached.values());
        attached.map(|attached| attached.stack.clone()).collect()
    }

    /// Starts the databases that have new passwords, other data or another image, and makes their
    /// logins work.
    pub(crate) async fn prepare(&self) -> Result<(), String> {
        Box::pin(self.rollout.dissolve_pairs()).await?;
        let services = &self.rollout.desired.databases;
        if !services.is_empty() {
            let mut logins =
                self.logins_of(&self.name().name).await.map_err(|it| it.to_string())?;
            self.check_replaced(&mut logins).await.map_err(|error| error.to_string())?;
            self.remember_first(&mut logins).await.map_err(|error| error.to_string())?;
            for service in services {
                self.remove_switched_copy(&service.name).await?;
            }
            for service in services.iter().filter(|service| self.is_running(&service.name)) {
                let prepared = self.prepare_database(&mut logins, service).await;
                self.tolerate_in_rollback(prepared)?;
                self.wait_for_release(service).await?;
            }
        }

        for owner in self.owners() {
            let prepared = self.prepare_attached(&owner).await;
            self.tolerate_in_rollback(prepared)?;
        }
        Ok(())
    }

    /// Only a `db` command creates a login. So the app stays deployable after the other stack is
    /// deleted, and gets no access to a new stack with that name.
    async fn prepare_attached(&self, owner: &str) -> Result<(), String> {
        let old = self.replaced_controls().attached;
        let mut new = Login::attached(&self.name().name, self.version, owner);
        new.retain(|login| old.values().all(|old| old.login != login.account));
        if new.is_empty() {
            return Ok(());
        }

        let mut logins = self.logins_of(owner).await.map_err(|error| error.to_string())?;
        new.retain(|login| logins.is_new(login, self.occasion()));
        self.set_all(&mut logins, &new).await
    }

    /// A rollback must get on with the services.
    fn tolerate_in_rollback(&self, result: Result<(), String>) -> Result<(), String> {
        match result {
            Err(why) if self.is_rollback => {
                self.report(StackEvent::Notice(why));
                Ok(())
            }
            result => result,
        }
    }

    /// Finds out which passwords work before they or the data are replaced.
    async fn check_replaced(&self, logins: &mut Logins<'_>) -> Result<(), DatabaseError> {
        let Some(replaced) = self.current.filter(|_| !self.is_rollback) else { return Ok(()) };
        let services = self.rollout.desired.databases.iter();
        let has_change = services
            .flat_map(|service| Login::own(&self.name().name, self.version, service))
            .any(|login| logins.state(&login).is_none() || logins.is_new(&login, self.occasion()));
        if !(has_change || self.version.is_database_change() || self.version.stopped) {
            return Ok(());
        }

        for service in list(replaced).await.unwrap_or_default() {
            for login in Login::own(&self.name().name, &replaced.spec.version, &service) {
                logins.remember(&login).await?;
                Self::check(logins, &login).await;
            }
        }
        Ok(())
    }

    /// A first deploy can create the data and then fail, so the next one must notice a new password.
    /// A preview's data may be its parent's, and needs a login without a record to be repaired.
    async fn remember_first(&self, logins: &mut Logins<'_>) -> Result<(), DatabaseError> {
        if self.is_rollback || self.rollout.desired.is_preview {
            return Ok(());
        }
        for service in &self.rollout.desired.databases {
            for login in Login::own(&self.name().name, self.version, service) {
                logins.remember(&login).await?;
            }
        }
        Ok(())
    }

    /// Without a response, the last result stands.
    async fn check(logins: &mut Logins<'_>, login: &Login) {
        let checking = Box::pin(logins.sync(login, Occasion::Check));
        drop(tokio::time::timeout(CHECK_TIMEOUT, checking).await);
    }

    /// A database takes the volume of its copy only after the copy's server has ended.
    async fn remove_switched_copy(&self, database: &str) -> Result<(), String> {
        if copy_of(&self.replaced_controls(), database).is_none() || !self.is_switched(database) {
            return Ok(());
        }

        let name = copy_name(database);
        let full_name = service_name(&self.name().name, &name);
        cleanup::remove_service(self.rollout.account, &full_name, self.rollout.report).await?;
        let is_gone =
            |cache: &Cache| !server::pods(self.name(), &name, cache).iter().any(|it| it.may_run());
        if self.wait(&format!("{full_name} to stop"), &is_gone).await {
            return Ok(());
        }
        Err(format!("{full_name} has not stopped, so {database} can't use its volume"))
    }

    /// The rollback of a switch gives the new volume back to the copy, even if the original server
    /// doesn't start.
    async fn wait_for_release(&self, database: &DatabaseService) -> Result<(), String> {
        let DatabaseService { name, full_name, .. } = database;
        let wanted = self.rollout.desired.services.iter().find(|service| service.name == *name);
        let Some(wanted) = wanted.filter(|_| self.is_rollback && self.is_switched(name)) else {
            return Ok(());
        };

        let sources = |spec: &AppService| Vec::from_iter(spec.mounts().map(|it| it.source.clone()));
        let has_released = |cache: &Cache| {
            let present = present_spec(&self.name().namespace, full_name, cache);
            present.is_none_or(|present| sources(&present) == sources(&wanted.spec))
                && !server::is_stopping(self.name(), name, cache)
                && !runs::has_outdated_pod(wanted, &self.name().namespace, cache)
        };
        if self.wait(&format!("{full_name} to release its volume"), &has_released).await {
            return Ok(());
        }
        Err(format!("{full_name} still uses the volume of its copy"))
    }

    fn is_switched(&self, database: &str) -> bool {
        data_of(&self.replaced_controls(), database) != data_of(&self.version.controls, database)
    }

    /// Returns false after the timeout.
    async fn wait(&self, what: &str, is_done: &(dyn Fn(&Cache) -> bool + Sync)) -> bool {
        let deadline = Instant::now() + self.rollout.timeout;
        let mut backoff = RETRY.start();
        while !is_done(&self.rollout.account.host.view.read()) {
            if Instant::now() >= deadline {
                return false;
            }
            self.report(StackEvent::Waiting(what.to_owned()));
            sleep(backoff.next_delay()).await;
        }
        true
    }

    /// Whether a user restarts a database that has stale indexes.
    fn restarts_stale(&self, database: &str) -> bool {
        let is_restart =
            |it: &Adjustment| matches!(it, Adjustment::Restart(_)) && it.affects(database);
        let cache = self.rollout.account.host.view.read();
        let stack = cache.get::<Stack>(Some(&self.name().namespace), &self.name().name);
        let is_stale = stack.is_some_and(|stack| {
            stack.status.servers.get(database).is_some_and(|it| !it.stale_indexes.is_empty())
        });
        is_stale && !self.is_rollback && self.adjustment().is_some_and(is_restart)
    }

    async fn request_rebuild(&self, service: &DatabaseService, running: &RunningServer) {
        let dialer = &self.rollout.account.host.volumes.dialer;
        let why = if service.standby.is_some() {
            "a restart only rebuilds them without a standby, so use REINDEX".to_owned()
        } else {
            let server = DatabaseServer::new(dialer, service.engine, &running.pod);
            // The server may be restarted because it hangs.
            let requested = async { server?.request_rebuild().await }.await;
            let Err(error) = requested else { return };
            error.to_string()
        };
        self.report(StackEvent::Notice(format!("{} keeps its stale indexes: {why}", service.name)));
    }

    /// The service of a PostgreSQL server that gets another image, which may sort text differently.
    fn with_new_image(&self, database: &DatabaseService) -> Option<&DesiredService> {
        let wanted = self.rollout.desired.services.iter().find(|it| it.name == database.name)?;
        let cache = self.rollout.account.host.view.read();
        let present = present_spec(&self.name().namespace, &database.full_name, &cache)?;
        let is_new = present.container.config.image != wanted.spec.container.config.image;
        (is_new && database.engine == DatabaseEngine::Postgres).then_some(wanted)
    }

    async fn prepare_database(
        &self,
        logins: &mut Logins<'_>,
        service: &DatabaseService,
    ) -> Result<(), String> {
        let name = &service.name;
        let mut wanted = Login::own(&self.name().name, self.version, service);
        let mut new = wanted.clone();
        new.retain(|login| logins.is_new(login, self.occasion()));
        let is_switched = self.is_switched(name);
        let running = logins.find(name).ok();

        // A volume may have been restored while the stack was stopped, and a preview's is a copy.
        let may_be_restored = |login: &Login| match logins.state(login) {
            None => self.rollout.desired.is_preview,
            Some(state) => state == LoginState::Working,
        };
        let is_starting =
            running.is_none() && self.adjustment().is_none() && wanted.iter().any(may_be_restored);
        if let Some(running) = running.as_ref().filter(|_| self.restarts_stale(name)) {
            self.request_rebuild(service, running).await;
        }
        let with_new_image = self.with_new_image(service);
        let checks_logins = !new.is_empty() || is_switched || is_starting;
        if !checks_logins && with_new_image.is_none() {
            return Ok(());
        }

        // The old container has MariaDB's old root password, and the health check of the new one
        // may need the new password.
        let is_early = !is_switched && running.is_some_and(|running| running.pod.is_ready());
        if is_early {
            self.set_all(logins, &new).await?;
        }
        self.rollout.start(name).await?;
        if let Some(desired) = with_new_image {
            Box::pin(self.rollout.wait_for_indexes(desired)).await?;
            // Reads are better than nothing if the previous image didn't run either.
            if is_early && !self.is_rollback {
                self.require_writable(service).await?;
            }
        }
        if !checks_logins {
            return Ok(());
        }
        if !is_early {
            self.set_all(logins, &new).await?;
        }

        let attached = attached_logins(self.rollout.account.host, logins, name).await;
        wanted.extend(attached.unwrap_or_default());
        for login in wanted.iter().filter(|login| !new.contains(login)) {
            // Another stack's new password is for its own deployment to set.
            let is_own = !login.is_generated() || login.created_for == self.name().name;
            let occasion = if is_own { self.occasion() } else { Occasion::Check };
            // If the server is still read-only, the reconciler does this later.
            let synced = self.sync(logins, login, occasion, OPTIONAL_TIMEOUT).await;
            if let Err(error) = synced.and(Box::pin(logins.renew(login)).await) {
                tracing::warn!(stack = self.name().label(), %error, "cannot check a login");
            }
        }
        Ok(())
    }

    async fn set_all(&self, logins: &mut Logins<'_>, new: &[Login]) -> Result<(), String> {
        for login in new {
            let what = format!("the password of {} in {}", login.account.user, login.database);
            let set = self.sync(logins, login, self.occasion(), self.rollout.timeout).await;
            set.map_err(|error| format!("could not set {what}: {error}"))?;
            self.report(StackEvent::Done(format!("set {what}")));
        }
        Ok(())
    }

    /// Waits for the server to accept connections, which a service without a health check may not.
    async fn sync(
        &self,
        logins: &mut Logins<'_>,
        login: &Login,
        occasion: Occasion,
        timeout: Duration,
    ) -> Result<(), DatabaseError> {
        let deadline = Instant::now() + timeout;
        let mut backoff = RETRY.start();
        loop {
            match Box::pin(logins.sync(login, occasion)).await {
                Err(error) if error.is_transient() && Instant::now() < deadline => {}
                result => return result,
            }
            self.report(StackEvent::Waiting(format!("{} to accept connections", login.database)));
            sleep(backoff.next_delay()).await;
        }
    }
}
