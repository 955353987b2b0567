//! The steps that work on the servers and their data, and leave no trace in the record.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::volume_name;
use pontoon_data_wire::database::{
    Comparison, DatabaseServer, EngineError, ExistingPassword, compare, copy_accounts,
    copy_main_database, copy_server, upgrade_obstacles,
};
use pontoon_data_wire::wal_archive::{self, RecoveryPoint};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{CopyOrigin, DatabaseEngine};
use pontoon_units::format_size;
use pontoon_volumes::{Recoveries, RecoveryTarget};
use tokio::time::{Instant, sleep, timeout};

use super::Replacement;
use crate::operation::{DataChange, DataSource};
use crate::servers::tool_error;
use crate::state::StackState;
use crate::steps::Outdated;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How long a server may take to restart, and to accept the stack's passwords after an undo.
const RESTART_TIMEOUT: Duration = Duration::from_secs(180);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long an upgrade waits for its copy while the original is read-only. The retry that follows
/// waits a little more, and then allows writes.
const FENCED_COPY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// A load also writes WAL, up to PostgreSQL's default `max_wal_size`.
const WAL_BYTES_MAX: u64 = 1 << 30;
/// A load stops before it leaves less than this, or half of the free space. See `space.sh`.
const RESERVED_BYTES_MAX: u64 = 1 << 30;

/// The disk space that a copy of this much data needs, with some left for the original.
fn space_needed(bytes: u64) -> u64 {
    let load = bytes.saturating_add(bytes / 10).saturating_add(bytes.min(WAL_BYTES_MAX));
    load.saturating_add(load.min(RESERVED_BYTES_MAX))
}

/// Why a restart of this service would put its data at risk.
fn restart_obstacle(spec: &AppService, path: &str) -> Option<&'static str> {
    if !spec.mounts().any(|mount| mount.target == path && !mount.source.is_empty()) {
        return Some("its data isn't in a named volume or a bind mount");
    }
    let starts_first = spec.update_config.iter().any(|config| config.order == "start-first");
    starts_first.then_some("`order: start-first` would run two servers on one volume")
}

impl Replacement<'_> {
    /// The server whose data the copy gets.
    async fn source_server(&self) -> Result<DatabaseServer, RpcError> {
        let Some(DataSource::Clone(source)) = self.source() else {
            return self.original().responding().await;
        };
        let host = self.attempt.host;
        let stack = StackName::new(&self.attempt.stack.namespace, &source.stack);
        let state = StackState::read(host, &stack).await?;
        host.server(&stack, state.database(&source.service)?).responding().await
    }

    fn is_upgrade(&self) -> bool {
        matches!(self.source(), Some(DataSource::Upgrade { .. }))
    }

    /// The server of the copy, for the steps between an upgrade's fence and its switch.
    pub(super) async fn copy_server(&self) -> Result<DatabaseServer, RpcError> {
        let copy = self.copy();
        if !self.is_upgrade() {
            return copy.responding().await;
        }
        timeout(FENCED_COPY_TIMEOUT, copy.responding()).await.unwrap_or_else(|_| {
            Err(RpcError::unavailable(format!("{} doesn't respond", copy.service())))
        })
    }

    pub(super) async fn check(&self) -> Result<(), RpcError> {
        self.attempt.report("checking the new server");
        let source = self.source_server().await?;
        // An earlier attempt may have come as far as the switch.
        let starting = async {
            self.copy().make_writable().await?;
            self.copy().responding().await
        };
        let mut starting = Box::pin(starting);
        let copy = match timeout(RETRY_COPY_TIMEOUT, &mut starting).await {
            Ok(copy) => copy?,
            Err(_) => {
                if self.is_upgrade() && source.is_read_only().await.map_err(tool_error)? {
                    Box::pin(self.unfence()).await?;
                }
                starting.await?
            }
        };

        if self.is_upgrade() {
            copy.discard_seed().await.map_err(tool_error)?;
            self.check_upgrade(&source, &copy).await?;
        }
        let bytes = source.size().await.map_err(tool_error)?;
        // What an earlier attempt has loaded is deleted first.
        let loaded = copy.size().await.map_err(tool_error)?;
        let free = copy.free_bytes().await.map_err(tool_error)?;
        let needed = space_needed(bytes.saturating_sub(loaded));
        if free < needed {
            return Err(RpcError::conflict(format!(
                "the copy needs {} of free disk space on node {}, which has {}",
                format_size(needed),
                self.copy().node().unwrap_or_default(),
                format_size(free)
            )));
        }
        Ok(())
    }

    async fn check_upgrade(
        &self,
        old: &DatabaseServer,
        new: &DatabaseServer,
    ) -> Result<(), RpcError> {
        let mut obstacles = upgrade_obstacles(old, new).await.map_err(tool_error)?;
        let old_major = old.major_version().await.map_err(tool_error)?;
        let new_major = new.major_version().await.map_err(tool_error)?;
        if new_major < old_major {
            obstacles.push(format!("the data is of version {old_major}, not of {new_major}"));
        }
        let spec = self.original().spec()?;
        obstacles.extend(restart_obstacle(&spec, &self.database.data.path).map(str::to_owned));
        if obstacles.is_empty() {
            return Ok(());
        }
        let name = &self.database.name;
        Err(RpcError::conflict(format!("can't upgrade {name}:\n- {}", obstacles.join("\n- "))))
    }

    pub(super) async fn fence(&self) -> Result<(), RpcError> {
        let name = &self.database.name;
        let id = &self.attempt.run.id;
        let server = self.original().responding().await?;
        if server.is_read_only().await.map_err(tool_error)? {
            // The fence may be left over from another operation, and must now have this one's ID.
            server.request_read_only(id).await.map_err(tool_error)?;
            return self.check_still_read_only().await;
        }
        self.archive_now().await;
        self.attempt.report(format!("restarting {name} in read-only mode"));
        server.request_read_only(id).await.map_err(tool_error)?;

        // Unlike a deleted pod, a rollout stops the old server before it starts the new one.
        let state = self.attempt.settled().await?;
        let restarts = state.version.controls.restarts.get(name).copied().unwrap_or_default();
        self.attempt
            .deploy(&|controls| {
                controls.restarts.insert(name.clone(), restarts.wrapping_add(1));
                Ok(())
            })
            .await?;

        // The deployment doesn't wait for a restart.
        let began = Instant::now();
        loop {
            match self.check_still_read_only().await {
                Err(_) if began.elapsed() < RESTART_TIMEOUT => self.original().check_may_start()?,
                result => return result,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn check_still_read_only(&self) -> Result<(), RpcError> {
        if self.original().responding().await?.is_read_only().await.map_err(tool_error)? {
            return Ok(());
        }
        let name = &self.database.name;
        Err(RpcError::conflict(format!("{name} accepts writes, which the upgrade would lose")))
    }

    /// This takes effect when the switch restarts the server. No app uses the copy until then.
    pub(super) async fn fence_copy(&self) -> Result<(), RpcError> {
        self.copy_server().await?.request_read_only(&self.attempt.run.id).await.map_err(tool_error)
    }

    /// After a switch whose rollback has failed, the service still has the copy's volume. Any write
    /// to that would be lost with the copy.
    fn runs_on_copy(&self) -> bool {
        let Some(copy) = &self.record.copy else { return false };
        let Ok(spec) = self.original().spec() else { return false };
        let volume = volume_name(&self.attempt.stack.name, &copy.data.volume);
        spec.mounts().any(|mount| mount.source == volume)
    }

    pub(super) async fn unfence(&self) -> Result<(), RpcError> {
        if self.database.engine != DatabaseEngine::Postgres {
            return Ok(());
        }
        // The stack's reconciler ends the fence once the right server runs.
        if self.is_stopped || self.runs_on_copy() {
            return Ok(());
        }
        self.attempt.report(format!("allowing writes to {}", self.database.name));
        self.original().make_writable().await?;
        let server = self.original().responding().await?;
        if matches!(self.change, DataChange::Undo { .. }) {
            drop(timeout(LOGIN_TIMEOUT, self.wait_for_logins(&server)).await);
        }
        Ok(())
    }

    /// A password may have changed since the switch. The deployment couldn't set it on a read-only
    /// server, so the stack's password check does that now.
    async fn wait_for_logins(&self, server: &DatabaseServer) {
        let logins = match &self.record.added {
            Some(added) => vec![&added.login],
            None => Vec::from_iter(self.database.users.iter().map(|user| &user.login)),
        };
        for login in logins {
            while server.check_login(login).await == Ok(false) {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    pub(super) async fn copy_accounts(&self) -> Result<(), RpcError> {
        let copy = self.copy().responding().await?;
        // Users also import a dump to replace a database that no longer starts.
        match self.original().running() {
            Ok(original) if original.size().await.is_ok() => {
                self.attempt.report("copying the users and their passwords");
                for note in copy_accounts(&original, &copy).await.map_err(tool_error)? {
                    self.attempt.report(note);
                }
            }
            _ => self.attempt.report(format!(
                "{} doesn't respond, so users that were created by hand aren't copied",
                self.database.name
            )),
        }
        let Some(added) = &self.record.added else { return Ok(()) };
        copy.ensure_login(&added.login, ExistingPassword::Keep).await.map_err(tool_error)
    }

    pub(super) async fn transfer(&self) -> Result<(), RpcError> {
        let source = self.source_server().await?;
        let copy = self.copy_server().await?;
        let bytes = AtomicU64::new(0);
        self.attempt.report("copying the data");

        let transfer = async {
            if self.is_upgrade() {
                return copy_server(&source, &copy, &bytes).await;
            }
            copy_main_database(&source, &copy, &bytes).await.map(|()| Vec::new())
        };
        let notes = self.with_progress(&bytes, Box::pin(transfer)).await.map_err(tool_error)?;
        notes.into_iter().for_each(|note| self.attempt.report(note));
        Ok(())
    }

    /// Reports the count of bytes while a transfer runs, and after it has succeeded.
    pub(super) async fn with_progress<T>(
        &self,
        bytes: &AtomicU64,
        mut transfer: BoxFuture<'_, Result<T, EngineError>>,
    ) -> Result<T, EngineError> {
        let copied = || format!("copied {}", format_size(bytes.load(Ordering::Relaxed)));
        let mut reported = copied();
        let output = loop {
            tokio::select! {
                result = &mut transfer => break result?,
                () = sleep(REPORT_INTERVAL) => {}
            }
            // The count stands still while the server builds indexes.
            if copied() != reported {
                reported = copied();
                self.attempt.report(reported.clone());
            }
        };
        self.attempt.report(copied());
        Ok(output)
    }

    pub(super) async fn compare(&self) -> Result<(), RpcError> {
        self.attempt.report("comparing the copy with the original");
        let old = self.original().responding().await?;
        let new = self.copy_server().await?;
        self.report_comparison(compare(&old, &new).await.map_err(tool_error)?);
        Ok(())
    }

    pub(super) fn report_comparison(&self, equal: Comparison) {
        let rows = if equal.rows == 1 { "row" } else { "rows" };
        let tables = if equal.tables == 1 { "table" } else { "tables" };
        self.attempt.report(format!("verified {} {rows} in {} {tables}", equal.rows, equal.tables));
    }

    pub(super) async fn check_loaded(&self) -> Result<(), RpcError> {
        match self.copy().responding().await?.table_count().await.map_err(tool_error)? {
            0 => Err(RpcError::conflict("the dump has no data, so it wasn't imported")),
            _ => Ok(()),
        }
    }

    /// Extends the recovery window to this moment. A broken database must not stop a restore.
    pub(super) async fn archive_now(&self) {
        let lost = self.attempt.host.lost_node_of(&self.attempt.stack, &self.database.name, None);
        if !self.database.is_archived || self.original().pod().is_none() || lost.is_some() {
            return;
        }
        let StackName { namespace, name } = &self.attempt.stack;
        let archived = self.attempt.host.backups.archive_now(namespace, name, &self.database.name);
        if let Err(error) = Box::pin(archived).await {
            self.attempt.report(format!("couldn't archive the latest writes: {}", error.message));
        }
    }

    /// Fails with the recovery windows if the time is outside of them.
    pub(super) async fn recovery_point(
        &self,
        time: Option<Timestamp>,
    ) -> Result<RecoveryPoint, RpcError> {
        if time.is_some()
            && let Ok(point) = self.archived_point(time).await
        {
            return Ok(point);
        }
        self.archive_now().await;
        self.archived_point(time).await
    }

    /// Like [`Self::recovery_point`], but only with what is archived already.
    async fn archived_point(&self, time: Option<Timestamp>) -> Result<RecoveryPoint, RpcError> {
        let StackName { namespace, name } = self.attempt.stack.clone();
        let service = self.database.name.clone();
        let database = wal_archive::DatabaseName { namespace, stack: name, service };
        let recoveries = Recoveries::new(&self.attempt.host.stacks.volumes);
        let point = Box::pin(recoveries.plan(&database, time)).await?;
        self.attempt.operation.check_restore(point.time)?;
        Ok(point)
    }

    pub(super) async fn recover(&self) -> Result<(), RpcError> {
        let copy = self.progress().own_copy().ok_or(Outdated)?;
        let CopyOrigin::Restore(time) = copy.origin else { return Err(Outdated.into()) };
        // If the clock has stepped back, the time of the latest data also names older data.
        let is_latest = matches!(self.source(), Some(DataSource::Restore { time: None }));
        // The step that created the copy has archived the writes from before the command.
        let point = self.archived_point((!is_latest).then_some(time)).await?;
        if self.database.data_for(&point.image, &copy.data.volume) != copy.data {
            return Err(Outdated.into());
        }

        let spec = self.copy().spec()?;
        let mount = spec.mounts().find(|mount| mount.target == copy.data.path).ok_or(Outdated)?;
        let target = match mount.storage_class() {
            Some(_) => RecoveryTarget::Claim(object_name(&mount.source)),
            None => RecoveryTarget::Docker {
                name: mount.source.clone(),
                labels: mount.volume_options.labels.clone(),
            },
        };
        let node = self.original().node();
        let recoveries = Recoveries::new(&self.attempt.host.stacks.volumes);
        let report = &*self.attempt.run.report;
        Box::pin(recoveries.recover(&point, &target, node.as_deref(), report)).await.map(drop)
    }
}
