//! Changes of the node's cluster membership: bootstrap, join, leave, and changes of role and
//! address. Each starts, stops or restarts the [`ClusterMember`].

mod address_change;
mod bootstrap;
mod clones;
mod commands;
mod failed_membership;
mod forced;
mod images;
pub(crate) mod leftovers;
mod ranges;
mod rejoin;
mod removal;
mod restored;
mod shutdown;
mod standalone;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures::future::{BoxFuture, FutureExt};
use http::StatusCode;
use pontoon_agent::RemovalScope;
use pontoon_backup::schedule::SnapshotSchedule;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::records::{ClusterRecord, ClusterRecords};
use pontoon_cluster::rpc::{RpcError, RpcReason, error_chain};
use pontoon_config::{ClusterRanges, DaemonConfig};
use pontoon_distribution::Images;
use pontoon_files::{remove_tree, spare};
use pontoon_join::trial::NetworkCheck;
use pontoon_join::{Joiner, host};
use pontoon_supervisor::essential;
use tokio::sync::{Notify, RwLock, TryLockError, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::command::MemberCommand;
use crate::member::{self, Bootstrap, ClusterMember, MemberOwner, OWNER};

/// The result of a join.
pub(crate) struct Joined {
    pub membership: Membership,
    /// Whether the node was in that cluster before.
    pub was_member: bool,
    /// If the node was a member: why the given manager could not be contacted. `None` if the
    /// manager responded.
    pub manager_error: Option<String>,
    /// What the trial of the network has found, short of a refusal.
    pub warnings: Vec<String>,
}

impl Joined {
    fn before(membership: Membership) -> Self {
        Self { membership, was_member: true, manager_error: None, warnings: Vec::new() }
    }
}

/// A membership whose member does not run, and the reason.
#[derive(Clone)]
pub(crate) struct FailedMembership {
    pub membership: Membership,
    pub problem: String,
}

/// The node's membership, and the running member if there is one. All changes go through here.
pub(crate) struct Lifecycle {
    pub config: DaemonConfig,
    pub images: Images,
    /// Cancelled when the daemon stops.
    stop: CancellationToken,
    /// The running member. Locked for writing during a change, so that changes do not overlap.
    member: RwLock<Option<ClusterMember>>,
    /// The membership while its member does not run, for `pontoon status`.
    failed_membership: parking_lot::Mutex<Option<FailedMembership>>,
    /// Given to the member, which sends commands to `commands::run`.
    commands: mpsc::Sender<MemberCommand>,
    /// Changes in progress, which must run to completion.
    changes: TaskTracker,
    /// The agent while no member runs.
    standalone: parking_lot::Mutex<Option<Arc<standalone::Standalone>>>,
    /// Notified when an agent starts or stops.
    pub agent_changed: Notify,
}

impl Lifecycle {
    /// Rejoins the node's cluster, if it has one. If that fails, it is retried in the background.
    pub(crate) async fn start(
        config: DaemonConfig,
        images: Images,
        membership: Option<Membership>,
        stop: CancellationToken,
        tasks: &TaskTracker,
    ) -> Arc<Self> {
        if membership.is_some() {
            bootstrap::remove_markers(&config);
        }
        let (commands, inbox) = mpsc::channel(4);
        let (member, changes) = (RwLock::new(None), TaskTracker::new());
        let failed_membership = parking_lot::Mutex::default();
        let lifecycle = Arc::new(Self {
            config,
            images,
            stop,
            member,
            failed_membership,
            commands,
            changes,
            standalone: parking_lot::Mutex::default(),
            agent_changed: Notify::new(),
        });
        if let Some(membership) = membership {
            let (node, configured) = (&membership.node, &lifecycle.config.node_name);
            if node != configured {
                tracing::warn!(
                    node,
                    configured,
                    "a node keeps its name until it leaves the cluster"
                );
            }
            if let Err(refusal) = lifecycle.restore_membership(membership).await {
                tracing::error!(error = refusal.message, "this node cannot rejoin its cluster");
                tasks.spawn(essential(failed_membership::retry(lifecycle.clone())));
            }
        }
        tasks.spawn(essential(commands::run(lifecycle.clone(), inbox)));
        lifecycle
    }

    /// Waits until the daemon stops, and then stops the member.
    pub(crate) async fn wait_and_stop(&self) {
        self.stop.cancelled().await;
        self.changes.close();
        self.changes.wait().await;
        let mut slot = self.member.write().await;
        if let Some(member) = slot.take() {
            member.stop().await;
        }
        self.stop_standalone().await;
    }

    /// Runs a change of the membership to completion, even if the client disconnects. A change that
    /// stops halfway could leave a node that the cluster counts on and that does not know it.
    ///
    /// # Errors
    /// The error of the change.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        change: impl Future<Output = Result<T, RpcError>> + Send + 'static,
    ) -> Result<T, RpcError> {
        self.changes.spawn(change.boxed()).await.unwrap_or_else(|e| Err(RpcError::internal(&e)))
    }

    /// Calls `action` with the running member.
    ///
    /// # Errors
    /// When the node is not in a cluster.
    pub(crate) async fn with_member<T>(
        &self,
        action: impl AsyncFnOnce(&ClusterMember) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let member = self.member.read().await.as_ref().cloned();
        let member = member.ok_or_else(|| self.not_running_error())?;
        action(&member).await
    }

    /// The running member, if there is one.
    pub(crate) async fn member(&self) -> Option<ClusterMember> {
        self.member.read().await.clone()
    }

    /// The running member, without waiting. Fails while the membership is being changed.
    pub(crate) fn try_member(&self) -> Result<Option<ClusterMember>, TryLockError> {
        self.member.try_read().map(|member| member.clone())
    }

    /// Joins the cluster of `manager`. Durable when this returns. If the node is in the token's
    /// cluster already, it only contacts `manager`, whose address may be new to the node. No token
    /// is needed then.
    ///
    /// # Errors
    /// When the node is in another cluster, or is not admitted. Nothing is kept then.
    pub(crate) fn join<'a>(
        &'a self,
        token: Option<&'a str>,
        manager: &'a str,
        advertise: Option<IpAddr>,
        manager_port: Option<u16>,
        check: NetworkCheck,
    ) -> BoxFuture<'a, Result<Joined, RpcError>> {
        Box::pin(async move {
            let mut slot = self.member.write().await;
            if let Some(membership) = self.membership_of(slot.as_ref()) {
                let mut joined = check_same_cluster(membership, token)?;
                if let Some(member) = slot.as_ref().cloned() {
                    // Release the lock: other requests should not wait.
                    drop(slot);
                    let contacted = member
                        .contact_manager(pontoon_join::resolve::manager(manager).await?)
                        .await;
                    if contacted.is_ok() {
                        member.remember_manager(manager);
                    }
                    joined.manager_error = contacted.err().map(|refusal| refusal.message);
                }
                return Ok(joined);
            }
            let token = token.ok_or_else(|| {
                RpcError::bad_request(
                    "join: a server that is not in a cluster needs a token: `pontoon join --token TOKEN ADDRESS`; `pontoon join-token worker` on a manager prints one",
                )
            })?;
            bootstrap::prepare_data_dir(&self.config)?;
            let address =
                self.config.address_to_advertise(advertise).map_err(RpcError::bad_request)?;
            if let Some(address) = address {
                host::check_own(&self.config, address).await?;
            }
            let manager_name = pontoon_join::resolve::name(manager);
            let manager = pontoon_join::resolve::manager(manager).await?;
            let config = self.config.with_manager_port(manager_port);
            let joiner = Joiner { config: &config, address, token, manager, check };
            let (membership, warnings) = joiner.join().await?;
            warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
            let membership = Membership { manager_port, manager_name, ..membership };
            // The cluster now counts this node as a member. Save the membership before anything is
            // started, so that a node that crashes here resumes.
            let saved = membership.save(&self.config.membership_file());
            let started = match saved {
                Ok(()) => {
                    // The join is complete. A leftover request would be sent again after a leave.
                    drop(fs::remove_file(self.config.join_attempt_file()));
                    self.start_member(membership.clone()).await
                }
                Err(error) => Err(RpcError::internal(&error)),
            };
            let member = match started {
                Ok(member) => member,
                Err(refusal) => return Err(self.undo_join(&membership, refusal).await),
            };
            *slot = Some(member.clone());
            // Release the lock: `pontoon status` should be able to show what the node is waiting
            // for.
            drop(slot);
            member.wait_until_joined().await?;
            Ok(Joined {
                membership: member.membership(),
                was_member: false,
                manager_error: None,
                warnings,
            })
        })
    }

    /// Reverts a join whose member could not be started. Returns the error for the client.
    async fn undo_join(&self, membership: &Membership, refusal: RpcError) -> RpcError {
        if let Err(error) = self.delete_files() {
            tracing::warn!(error = error.message, "failed to clean up after a failed join");
        }
        match membership.deregister_node().await {
            Ok(()) => refusal,
            Err(error) => {
                tracing::warn!(
                    error = error.message,
                    "failed to remove this node from the cluster after a failed join"
                );
                let name = &membership.node;
                RpcError::new(
                    StatusCode::CONFLICT,
                    format!(
                        "{}; the cluster still counts this node as a member: run `pontoon node rm {name}` on a manager, then join again",
                        refusal.message
                    ),
                )
            }
        }
    }

    /// The checks of [`Self::leave`] that change nothing.
    ///
    /// # Errors
    /// When this node is in no cluster, or the cluster needs it and `force` isn't set.
    pub(crate) async fn check_leave(&self, force: bool) -> Result<(), RpcError> {
        match self.member().await {
            Some(_) if force => Ok(()),
            Some(member) => {
                member.check_leave().map_err(|it| it.with_force_advice("leaves anyway"))
            }
            None => self.failed_membership().map(drop).ok_or_else(not_a_member),
        }
    }

    /// Leaves the cluster, and removes what the member created on this machine. With `force`, also
    /// if the cluster would lose its quorum or is unreachable. `grace` limits the pods' grace
    /// periods. Returns where the cluster state was kept, if it may be the last copy.
    ///
    /// # Errors
    /// When the cluster would lose its quorum or is unreachable, unless `force` is set, or when
    /// something cannot be removed.
    pub(crate) fn leave(
        &self,
        force: bool,
        grace: Duration,
    ) -> BoxFuture<'_, Result<Option<PathBuf>, RpcError>> {
        Box::pin(async move {
            let mut slot = self.member.write().await;
            let Some(member) = slot.as_ref().cloned() else {
                let failed_membership = self.failed_membership().ok_or_else(not_a_member)?;
                return self.abandon_membership(failed_membership, force).await;
            };
            let with_advice = |refusal: RpcError| refusal.with_force_advice("leaves anyway");
            if !force {
                member.check_leave().map_err(with_advice)?;
            }
            // Other nodes run this node's pods as soon as this node has left. Pods that must run at
            // most once must have ended by then.
            let left = match self.prepare_pods_for_leave(&member, grace).await {
                Err(refusal) if !force => Err(refusal),
                _ => member.leave_cluster().await,
            };
            let cluster_survives = left.is_ok();
            if let Err(refusal) = left
                && !force
            {
                member.agent().cancel_shutdown();
                return Err(with_advice(refusal));
            }
            // From now on the node must not rejoin by itself, not even after a restart.
            let membership = Membership { leaving: true, cluster_survives, ..member.membership() };
            if let Err(error) = membership.save(&self.config.membership_file()) {
                tracing::warn!(
                    error = error_chain(&error),
                    "failed to save that this node is leaving"
                );
            }
            slot.take();
            if let Err(refusal) =
                shutdown::stop_pods(member.agent(), grace, RemovalScope::Cluster).await
            {
                tracing::warn!(error = refusal.message, "failed to stop the pods gracefully");
            }
            let cleanup = member.stop_and_remove().await;
            self.finish_leave(membership, cleanup)
        })
    }

    /// Starts the member of an existing cluster.
    async fn start_member(&self, membership: Membership) -> Result<ClusterMember, RpcError> {
        self.start_or_bootstrap(membership, None).await
    }

    /// Starts the first manager of a new cluster.
    async fn start_first_manager(
        &self,
        membership: Membership,
        cluster: ClusterRecord,
    ) -> Result<ClusterMember, RpcError> {
        self.start_or_bootstrap(membership, Some(Bootstrap { cluster })).await
    }

    /// Starts the member, and with `bootstrap` creates the state of the cluster first.
    async fn start_or_bootstrap(
        &self,
        membership: Membership,
        bootstrap: Option<Bootstrap>,
    ) -> Result<ClusterMember, RpcError> {
        removal::delete_removal_file(&self.config);
        let checked = self.config.check_cluster_ports(membership.cluster_ports);
        checked.map_err(RpcError::conflict)?;
        pontoon_backup::complete_exchange(&self.config.store_dir())?;
        // The ports are not saved: the daemon's flags may have changed.
        let ports = self.config.with_manager_port(membership.manager_port).ports;
        let membership = Membership { ports, ..membership };
        let stop = self.stop.child_token();
        let commands = self.commands.clone();
        let (config, images) = (&self.config, &self.images);
        let owner = MemberOwner { commands, stop_other_agent: Box::pin(self.stop_standalone()) };
        ClusterMember::start(config, images, membership, bootstrap, owner, stop).await
    }

    /// The node's membership, whether or not its member runs.
    fn membership_of(&self, member: Option<&ClusterMember>) -> Option<Membership> {
        let failed_membership = || self.failed_membership().map(|failed| failed.membership);
        member.map(ClusterMember::membership).or_else(failed_membership)
    }

    /// Fails if the node is in a cluster.
    fn check_not_in_cluster(&self, member: Option<&ClusterMember>) -> Result<(), RpcError> {
        match self.membership_of(member) {
            None => Ok(()),
            Some(membership) => Err(RpcError::conflict(format!(
                "this node is a {} of cluster {} already; run `pontoon leave` first",
                membership.role, membership.cluster
            ))),
        }
    }

    /// The address to advertise if the user has not chosen one.
    async fn default_address(&self) -> Result<IpAddr, RpcError> {
        host::default_address().await?.map(|(address, _)| address).ok_or_else(|| {
            RpcError::bad_request("no address of this machine is reachable from others; set one with --advertise-addr")
        })
    }

    /// Rejects ranges that contain an address of this machine, which would lose the traffic of that
    /// network.
    async fn check_ranges(&self, ranges: ClusterRanges) -> Result<(), RpcError> {
        let all = host::local_addresses().await?;
        let ranges = [("--cluster-cidr", ranges.pods), ("--service-cidr", ranges.services)];
        for (option, range) in ranges {
            // Pontoon's own devices, left by an earlier membership, are reused.
            let mut others = all.iter().filter(|found| !found.link.starts_with(OWNER));
            if let Some(conflict) = others.find(|found| range.contains(&found.address.addr())) {
                return Err(RpcError::bad_request(format!(
                    "{option} {range} contains {}, an address of this machine; choose a range that no other network uses",
                    conflict.address.addr()
                )));
            }
        }
        Ok(())
    }

    /// Removes what a member that does not run has created on this machine.
    async fn remove_member(&self, membership: &Membership) -> Result<(), RpcError> {
        self.stop_standalone().await;
        member::remove(&self.config, Some(membership), &self.images, RemovalScope::Cluster).await
    }

    /// Changes the node's role to the role in its record: gets a new certificate and restarts the
    /// member. Pods keep running.
    async fn change_role(&self, role: NodeRole) -> Result<(), RpcError> {
        let mut slot = self.member.write().await;
        let Some(member) = slot.as_ref().cloned() else {
            // An earlier attempt has stopped the member and then failed.
            return self.restart_from_disk(&mut slot).await;
        };
        if member.membership().role == role {
            return Ok(());
        }
        // The new certificate is for the role in the node's record, which may have changed since:
        // the new role was reverted, or the manager that announced it is behind.
        let membership = member.renew_certificate().await?;
        let role = membership.role;
        if member.membership().role == role {
            return Ok(());
        }
        tracing::info!(%role, "changing this node's role");
        if role == NodeRole::Worker {
            member.leave_store().await?;
        }
        slot.take();
        member.stop().await;
        membership.save(&self.config.membership_file()).map_err(|e| RpcError::internal(&e))?;
        self.restart_from_disk(&mut slot).await
    }

    /// Restarts the member from the membership on disk. Nothing of the old role stays: no state,
    /// and no admin kubeconfig.
    async fn restart_from_disk(&self, slot: &mut Option<ClusterMember>) -> Result<(), RpcError> {
        let membership = Membership::load(&self.config.membership_file());
        let membership = membership.map_err(|e| RpcError::internal(&e))?;
        // A node that is leaving only has to be cleaned up.
        let membership = membership.filter(|membership| !membership.leaving);
        let Some(membership) = membership else { return Ok(()) };
        if has_store_of_former_role(&self.config, &membership) {
            remove_if_exists(&self.config.store_dir(), |p| remove_dir(p))?;
        }
        if membership.role == NodeRole::Worker {
            remove_if_exists(&self.config.kubeconfig(), |p| fs::remove_file(p))?;
            remove_if_exists(&self.config.secrets_keys_file(), |p| spare::remove(p))?;
            SnapshotSchedule::new(&self.config, &membership.cluster).delete_all()?;
        }
        self.restart_member(slot, membership).await
    }

    /// The cluster's records, on a manager.
    ///
    /// # Errors
    /// When this node is not a manager.
    pub(crate) async fn records(&self) -> Result<ClusterRecords, RpcError> {
        self.with_member(async |member| Ok(member.manager()?.with_quorum()?.records.clone())).await
    }
}

/// The result of a join for a node that is in a cluster: nothing to do if the token belongs to that
/// cluster, otherwise an error.
fn check_same_cluster(membership: Membership, token: Option<&str>) -> Result<Joined, RpcError> {
    let Some(token) = token else {
        return Ok(Joined::before(membership));
    };
    let token: JoinToken =
        token.parse().map_err(|e| RpcError::bad_request(format!("join: {e}")))?;
    let ca_certificates =
        membership.credentials.ca_certificates().map_err(|e| RpcError::internal(&e))?;
    if ca_certificates.iter().any(|ca| token.matches_ca(ca)) {
        return Ok(Joined::before(membership));
    }
    Err(RpcError::conflict(format!(
        "join: this node is a {} of cluster {} already, and the token is another cluster's; run `pontoon leave` first, then \
         join again. If it is the same cluster, and its certificate authority was replaced while this node was off: \
         `pontoon node rm {} --force` on a manager, then join with --force",
        membership.role, membership.cluster, membership.node
    )))
}

/// Whether the node's store is from before the last change of its role: a worker has none, and a
/// manager has a new raft id each time it becomes one. The member may also have been stopped for
/// another reason, such as a forced cluster, whose only copy of the state this is.
fn has_store_of_former_role(config: &DaemonConfig, membership: &Membership) -> bool {
    let has_other_id = || {
        pontoon_store::store_member(&config.store_dir())
            .is_ok_and(|raft_id| raft_id != membership.raft_id)
    };
    membership.role == NodeRole::Worker
        || (has_other_id() && !pontoon_backup::was_force_interrupted(config, membership))
}

/// The error for a node that is not in a cluster.
#[must_use]
pub(crate) fn not_a_member() -> RpcError {
    RpcError::conflict(
        "this node is not in a cluster; `pontoon init` creates one, `pontoon join` joins one",
    )
    .with_reason(RpcReason::NotInCluster)
}

/// Deletes a path with `delete`, if it exists.
fn remove_if_exists(
    path: &PathBuf,
    delete: impl Fn(&PathBuf) -> io::Result<()>,
) -> Result<(), RpcError> {
    match delete(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(RpcError::unavailable(format!("remove {}: {}", path.display(), error_chain(&e))))
        }
        _ => Ok(()),
    }
}

/// Removes a directory tree. A mount point, as the store's directory may be, is emptied instead:
/// the kernel refuses to remove it (`EBUSY`).
fn remove_dir(path: &Path) -> io::Result<()> {
    match remove_tree(path) {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            let is_empty = fs::read_dir(path)?.next().is_none();
            if is_empty { Ok(()) } else { Err(error) }
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::testing;
    use pontoon_join::bootstrap_cluster;
    use pontoon_store::StoreConfig;

    use super::*;

    #[tokio::test]
    async fn a_change_of_role_keeps_the_store_of_the_present_role() {
        let dir = tempfile::tempdir().unwrap();
        let ranges = ClusterRanges {
            pods: "10.244.0.0/16".parse().unwrap(),
            services: "10.96.0.0/16".parse().unwrap(),
        };
        let config = pontoon_config::testing(dir.path());
        let (_, manager) =
            bootstrap_cluster(&config, "192.0.2.1".parse().unwrap(), ranges, false).unwrap();
        let store = StoreConfig::new(config.store_dir(), manager.raft_id);
        testing::store(store).await.shutdown().await;
        let is_former = |membership: &Membership| has_store_of_former_role(&config, membership);
        assert!(!is_former(&manager));
        let promoted_again = Membership { raft_id: manager.raft_id + 1, ..manager.clone() };
        assert!(is_former(&promoted_again));
        assert!(is_former(&Membership { role: NodeRole::Worker, ..manager }));
    }
}
