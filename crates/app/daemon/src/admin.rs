//! Serves the admin API on the daemon's Unix socket, and gives it what it needs from the daemon.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_admin::{Daemon, JoinOutcome, Member, NodeStatus};
use pontoon_admin_types::cluster::firewall::{ExceptionChange, PortReport};
use pontoon_admin_types::cluster::membership::JoinParameters;
use pontoon_backup::restore_cluster::Download;
use pontoon_cluster::listen;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{DaemonConfig, RequestedRanges};
use pontoon_diagnosis::State;
use pontoon_diagnosis::cause::ConditionKind;
use pontoon_diagnosis::node::Conditions;
use pontoon_distribution::changes::ImageNode;
use pontoon_join::trial::NetworkCheck;
use pontoon_volumes::ReportStep;
use serde_json::Value;
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;

use crate::lifecycle::{FailedMembership, Joined, Lifecycle};
use crate::member::conditions::of_daemon;
use crate::{dialects, firewall, unix_socket};

/// Serves the socket until `stop` is cancelled.
pub(crate) async fn serve(
    lifecycle: Arc<Lifecycle>,
    listener: UnixListener,
    stop: CancellationToken,
) {
    let daemon = daemon(lifecycle);
    unix_socket::serve(listener, stop, move |stream| {
        let daemon = daemon.clone();
        listen::serve_http(stream, move |request| pontoon_admin::handle(daemon.clone(), request))
    })
    .await;
}

/// The running member, as the admin API takes it.
///
/// # Errors
/// When the node is not in a cluster.
pub(crate) async fn member(lifecycle: &Lifecycle) -> Result<Member, RpcError> {
    lifecycle.with_member(async |member| Ok(member.for_admin())).await
}

/// The daemon, as the admin API takes it.
pub(crate) fn daemon(lifecycle: Arc<Lifecycle>) -> Arc<dyn Daemon> {
    Arc::new(AdminBackend(lifecycle))
}

struct AdminBackend(Arc<Lifecycle>);

impl Daemon for AdminBackend {
    fn config(&self) -> &DaemonConfig {
        &self.0.config
    }

    fn image_node(&self) -> &dyn ImageNode {
        &*self.0
    }

    fn is_dialect_path(&self, path: &str) -> bool {
        dialects::is_admin_path(path)
    }

    fn member(&self) -> BoxFuture<'_, Result<Member, RpcError>> {
        Box::pin(member(&self.0))
    }

    fn status(&self) -> BoxFuture<'_, NodeStatus> {
        Box::pin(status(&self.0))
    }

    fn init(
        &self,
        advertise: Option<IpAddr>,
        ranges: RequestedRanges,
    ) -> BoxFuture<'_, Result<Member, RpcError>> {
        let lifecycle = self.0.clone();
        let init = async move { Ok(lifecycle.init(advertise, None, ranges).await?.for_admin()) };
        Box::pin(self.0.run_to_completion(init))
    }

    fn join(&self, parameters: JoinParameters) -> BoxFuture<'_, Result<JoinOutcome, RpcError>> {
        Box::pin(self.0.run_to_completion(join(self.0.clone(), parameters)))
    }

    fn leave(&self, force: bool) -> BoxFuture<'_, Result<Option<PathBuf>, RpcError>> {
        let (lifecycle, grace) = (self.0.clone(), self.0.config.shutdown_grace_period);
        Box::pin(self.0.run_to_completion(async move { lifecycle.leave(force, grace).await }))
    }

    fn check_leave(&self, force: bool) -> BoxFuture<'_, Result<(), RpcError>> {
        Box::pin(self.0.check_leave(force))
    }

    fn check_new_cluster(&self) -> BoxFuture<'_, Result<(), RpcError>> {
        Box::pin(
            async move { self.0.check_new_cluster(self.0.member().await.as_ref()).await.map(drop) },
        )
    }

    fn force_new_cluster(&self) -> BoxFuture<'_, Result<Membership, RpcError>> {
        let lifecycle = self.0.clone();
        let force = async move { lifecycle.force_new_cluster().await };
        Box::pin(async move {
            let member = self.0.run_to_completion(force).await?;
            member.wait_until_joined().await?;
            Ok(member.membership())
        })
    }

    fn restore(
        &self,
        download: Download,
        report: Arc<ReportStep>,
    ) -> BoxFuture<'_, Result<Value, RpcError>> {
        let lifecycle = self.0.clone();
        Box::pin(
            self.0.run_to_completion(async move { lifecycle.restore(download, &*report).await }),
        )
    }

    fn firewall(
        &self,
        change: Option<ExceptionChange>,
    ) -> BoxFuture<'_, Result<PortReport, RpcError>> {
        Box::pin(async move { firewall::serve(&self.0.agent().await?, change).await })
    }

    fn stop_pods(&self) -> BoxFuture<'_, Result<usize, RpcError>> {
        Box::pin(self.0.stop_pods())
    }

    fn wait_until_access_is_enforced(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move { self.0.member().await?.wait_until_access_is_enforced().await })
    }
}

async fn status(lifecycle: &Lifecycle) -> NodeStatus {
    if let Some(member) = lifecycle.member().await {
        let conditions = member.check_conditions().await;
        let membership = Some(member.membership());
        return NodeStatus { membership, member: Some(member.for_admin()), conditions };
    }

    let (membership, problem, agent) = match lifecycle.failed_membership() {
        Some(FailedMembership { membership, problem }) => (Some(membership), Some(problem), None),
        None => (None, lifecycle.removal_reason(), lifecycle.running_agent().await),
    };
    let mut conditions = Conditions::default();
    conditions.add(ConditionKind::NotInCluster, problem);
    // Without a cluster, the node runs no pods, so the agent's failures are left out.
    for (kind, message) in of_daemon(agent.as_ref()).iter() {
        if kind.state() != State::Failing {
            conditions.add(kind, [message.to_owned()]);
        }
    }
    NodeStatus { membership, member: None, conditions }
}

async fn join(
    lifecycle: Arc<Lifecycle>,
    parameters: JoinParameters,
) -> Result<JoinOutcome, RpcError> {
    let JoinParameters { token, manager, advertise_addr, force, skip_network_check } = parameters;
    let mut check = NetworkCheck::unless(skip_network_check);
    let (mut former_state, mut warnings) = (None, Vec::new());
    if let Some(token) = token.as_deref().filter(|_| force) {
        (former_state, warnings) =
            lifecycle.prepare_rejoin(token, &manager, advertise_addr, check).await?;
        // The node is admitted now.
        check = NetworkCheck::Nothing;
    }
    let Joined { membership, was_member, manager_error, warnings: further } =
        lifecycle.join(token.as_deref(), &manager, advertise_addr, None, check).await?;
    warnings.extend(further);
    let problem = lifecycle.failed_membership().map(|failed| failed.problem);
    Ok(JoinOutcome { membership, was_member, manager_error, former_state, problem, warnings })
}
