//! Synchronises the services' table in the kernel with the desired state.

use super::batch::{Hook, NftBatch, TableFamily};
use super::exclusive::ChangedServices;
use super::kernel::{NetfilterSocket, check_name, with_lock};
use super::program::{Difference, TableProgram};
use super::schema;
use super::table::{ServiceTable, SyncResult};
use super::update::{TableUpdate, change, rebuild};
use crate::Result;
use crate::challenge;
use crate::conntrack::{self, Frontends, StaleEntries};
use ipnet::IpNet;
use pontoon_ip_family::IpFamily;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The shortest time between two transactions. The kernel keeps two generations of rules. A packet
/// that is processed during two transactions in quick succession can meet rules whose sets are not
/// active yet, and would be refused.
pub(super) const MIN_COMMIT_INTERVAL: Duration = Duration::from_millis(5);

/// A chain that makes the kernel track connections and translate their addresses.
const TRANSLATION: Hook =
    Hook { chain: "prerouting", kind: "nat", number: libc::NF_INET_PRE_ROUTING, priority: 0 };

/// The services' table of the namespace in which this was created, whatever thread calls it. Cheap
/// to clone.
#[derive(Debug, Clone)]
pub struct ServiceRules(Arc<Mutex<SyncState>>);

#[derive(Debug)]
struct SyncState {
    table: String,
    family: IpFamily,
    kernel: NetfilterSocket,
    applied: Option<Applied>,
    /// See [`ServiceRules::set_unreachable`].
    unreachable: BTreeSet<IpNet>,
    /// When the last transaction ended.
    last_commit: Option<Instant>,
    /// Whether the table of [`SyncState::keep_connections`] exists.
    keeps_connections: bool,
}

/// The state last written to the kernel.
#[derive(Debug)]
struct Applied {
    desired: Arc<ServiceTable>,
    program: TableProgram,
    /// The table's handle. If it has changed, another program has replaced the table.
    handle: u64,
}

impl ServiceRules {
    /// Opens the calling thread's namespace. The table gets this name (1 to 60 letters, digits,
    /// `-`, `_`).
    pub fn new(name: &str) -> Result<Self> {
        Self::in_family(name, IpFamily::V4)
    }

    /// The same for tables whose addresses are of this family.
    pub fn in_family(name: &str, family: IpFamily) -> Result<Self> {
        check_name(name)?;
        let kernel = NetfilterSocket::open()?;
        let table = name.to_owned();
        let state = SyncState {
            table,
            family,
            kernel,
            applied: None,
            unreachable: BTreeSet::new(),
            last_commit: None,
            keeps_connections: false,
        };
        Ok(Self(Arc::new(Mutex::new(state))))
    }

    /// Applies the desired state in one transaction, which contains only what has changed since the
    /// last call.
    /// The first call replaces the table, and so does one that finds it missing. Established
    /// connections keep their backends. Conntrack entries to removed backends are deleted if they
    /// are UDP, or half-open or closed TCP, or if the backend is unreachable.
    pub async fn sync(&self, desired: Arc<ServiceTable>) -> Result<SyncResult> {
        with_lock(&self.0, "change the services' table", |state| state.sync(desired)).await
    }

    /// Sets the address ranges of unreachable backends, such as those on a lost node, which cannot
    /// close their connections. As soon as no service leads to such a backend, all its conntrack
    /// entries are deleted, and the clients of established connections get a reset in response to
    /// their next packet. Returns the number of entries that were deleted at once.
    pub async fn set_unreachable(&self, ranges: BTreeSet<IpNet>) -> Result<usize> {
        with_lock(&self.0, "reset connections to unreachable backends", move |state| {
            state.unreachable = ranges;
            if state.unreachable.is_empty() {
                return Ok(0);
            }
            Ok(state.delete_entries(&StaleEntries::default()))
        })
        .await
    }

    /// Whether the kernel has the table, from this process or an earlier one.
    pub async fn exists(&self) -> Result<bool> {
        Ok(with_lock(&self.0, "look for the services' table", SyncState::handle).await?.is_some())
    }

    /// Deletes the table; false if there was none.
    pub async fn remove(&self) -> Result<bool> {
        with_lock(&self.0, "remove the services' table", |state| {
            state.applied = None;
            if std::mem::take(&mut state.keeps_connections) {
                let table = state.connections_table();
                state.kernel.remove(state.table_family(), &table)?;
            }
            state.kernel.remove(state.table_family(), &state.table)
        })
        .await
    }
}

impl SyncState {
    fn table_family(&self) -> TableFamily {
        TableFamily::packets(self.family)
    }

    /// The table's handle, if it exists and is not empty.
    fn handle(&mut self) -> Result<Option<u64>> {
        self.kernel.handle_if_intact(self.table_family(), &self.table, schema::PREROUTING)
    }

    fn commit(&mut self, batch: NftBatch) -> Result<()> {
        let elapsed =
            self.last_commit.map_or(MIN_COMMIT_INTERVAL, |last_commit| last_commit.elapsed());
        std::thread::sleep(MIN_COMMIT_INTERVAL.saturating_sub(elapsed));
        let outcome = self.kernel.commit(batch);
        self.last_commit = Some(Instant::now());
        outcome
    }

    fn connections_table(&self) -> String {
        format!("{}-connections", self.table)
    }

    /// Adds a table that other programs cannot remove, which Linux has since 5.12. Without any NAT
    /// chain, the kernel would stop translating the addresses of established connections. A packet
    /// that arrives before the services' table is restored would then reset its connection.
    fn keep_connections(&mut self) {
        if self.keeps_connections {
            return;
        }
        let mut batch = NftBatch::new(self.table_family(), &self.connections_table());
        batch.add_owned_table();
        batch.add_hook(TRANSLATION);
        // The rule has no effect, but needs connection tracking.
        batch.add_rule(TRANSLATION.chain, |rule| {
            rule.if_new();
        });
        match self.commit(batch) {
            Ok(()) => self.keeps_connections = true,
            Err(error) => tracing::debug!(%error, "a flushed ruleset can reset connections"),
        }
    }

    fn sync(&mut self, desired: Arc<ServiceTable>) -> Result<SyncResult> {
        let current = self.handle()?;
        // `applied` is set again only after a successful transaction: after an error the next call
        // rebuilds the table.
        let intact = self.applied.take().filter(|applied| {
            Some(applied.handle) == current
                && applied.desired.cluster_cidr == desired.cluster_cidr
                && applied.desired.service_cidr == desired.service_cidr
                && applied.desired.round_robin_max == desired.round_robin_max
        });
        // If the update fails: the frontends that it was to change, as they were before.
        let mut frontends_before_failure = Frontends::new();
        if let Some(Applied { desired: before_table, mut program, handle }) = intact {
            let difference = program.update(&before_table, &desired);
            let TableUpdate { batch, changes } =
                change(&self.table, desired.cluster_cidr, &difference);
            match self.commit(batch) {
                Ok(()) => {
                    let [before, after] = &difference.frontends;
                    let stale = StaleEntries::between(Some(before), after);
                    let changed = ChangedServices::between(Some(&before_table), &desired);
                    self.applied = Some(Applied { desired, program, handle });
                    self.reset_connections(&changed);
                    return Ok(self.delete_stale_entries(changes, difference, &stale));
                }
                Err(error) => {
                    tracing::warn!(%error, table = self.table, "updating the services' table failed; rebuilding it");
                    [frontends_before_failure, _] = difference.frontends;
                }
            }
        }
        self.keep_connections();
        let mut program = TableProgram::default();
        let difference = program.update(&desired.without_services(), &desired);
        let TableUpdate { batch, changes } = rebuild(&self.table, &desired, &difference);
        self.commit(batch)?;
        let handle = self.handle()?.unwrap_or(0);
        let [_, after] = &difference.frontends;
        let mut frontends = after.clone();
        // Those that the failed update was to remove no longer have backends.
        for frontend in frontends_before_failure.into_keys() {
            frontends.entry(frontend).or_default();
        }
        let stale = StaleEntries::after_rebuild(&frontends, desired.cluster_cidr);
        let changed = ChangedServices::between(None, &desired);
        self.applied = Some(Applied { desired, program, handle });
        self.reset_connections(&changed);
        Ok(self.delete_stale_entries(changes, difference, &stale))
    }

    /// Resets the connections of exclusive services to their former backends. The table is already
    /// correct, so a failure here does not fail the call.
    fn reset_connections(&mut self, changed: &ChangedServices) {
        let Some(Applied { program, .. }) = &self.applied else { return };
        if changed.is_empty() {
            return;
        }
        let must_reset = |destination, backend| {
            changed.must_reset(destination, backend, |frontend| program.has_frontend(frontend))
        };
        let family = self.family;
        let socket = self.kernel.socket();
        let reset = conntrack::delete_connections(socket, family, must_reset).and_then(|clients| {
            if clients.is_empty() {
                return Ok(());
            }
            tracing::info!(count = clients.len(), "resetting the connections to a former primary");
            socket.netns()?.run_inside(|| challenge::send(family, &clients))
        });
        if let Err(error) = reset {
            tracing::warn!(%error, "cannot reset the connections to a former primary");
        }
    }

    /// Deletes the conntrack entries that the change has made stale.
    fn delete_stale_entries(
        &mut self,
        changes: usize,
        difference: Difference,
        stale: &StaleEntries,
    ) -> SyncResult {
        let connections_deleted = if stale.is_empty() { 0 } else { self.delete_entries(stale) };
        SyncResult { changes, not_served: difference.not_served, connections_deleted }
    }

    /// Deletes the stale conntrack entries, and those of unreachable backends to which no service
    /// leads; returns their number. The table is already correct, so a failure here does not fail
    /// the call.
    fn delete_entries(&mut self, stale: &StaleEntries) -> usize {
        // Without a table, it is not known to which backends services lead.
        let Some(Applied { program, .. }) = &self.applied else { return 0 };
        let unreachable = &self.unreachable;
        let is_lost = |backend: IpAddr| {
            unreachable.iter().any(|range| range.contains(&backend))
                && !program.has_backend(backend)
        };
        let is_frontend = |frontend: &_| program.has_frontend(frontend);
        let socket = self.kernel.socket();
        conntrack::delete_stale(socket, self.family, stale, is_frontend, is_lost).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot delete the conntrack entries of removed backends; they stay until they time out");
            0
        })
    }
}
