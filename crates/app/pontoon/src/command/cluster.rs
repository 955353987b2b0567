//! `init`, `join`, `leave` and `stop-pods`, and the part of `join-token` that needs a server.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use pontoon_admin_types::cluster::membership::{
    ForcedCluster, InitParameters, JoinParameters, Joined, LeaveParameters, LeftCluster,
    NewCluster, StoppedPods,
};
use pontoon_admin_types::cluster::status::Status;
use pontoon_client::cli::admin::JoinTokenOptions;
use pontoon_client::cli::{Confirm, Question};
use pontoon_client::command::admin::join_token;
use pontoon_join::host;
use pontoon_join::trial::addresses::describe_choice;
use pontoon_local_volumes::RemainingData;
use serde_json::{Value, json};

use super::{firewall, secret};
use crate::cli::{self, Global, OutputFormat};
use crate::client::{DaemonClient, Whole, is_not_found};
use crate::output;

/// How long to wait for the daemon's answer; for the stop of pods, in addition to their grace
/// period.
const STOP_PODS_MARGIN: Duration = Duration::from_secs(20);

/// `pontoon init`.
///
/// # Errors
/// When this node is a member already, or cannot become a manager.
pub(super) async fn init(
    client: &DaemonClient,
    output: OutputFormat,
    options: &cli::InitOptions,
) -> anyhow::Result<()> {
    if options.force_new_cluster {
        return force_new_cluster(client, output, options.confirm).await;
    }
    let body = InitParameters {
        advertise_addr: options.advertise_addr,
        cluster_cidr: options.cluster_cidr.clone(),
        service_cidr: options.service_cidr.clone(),
    };
    let spinner = output::spinner("creating the cluster …");
    let cluster = client.post_as::<NewCluster>("/pontoon/v1/init", &body).await?;
    drop(spinner);
    let message = format!(
        "This node ({node}) is the first manager of a new cluster.\n\n\
         To add another server as a worker, run this on that server:\n\n    pontoon up --join {worker}@{address}\n\n\
         Or, if `pontoon daemon` is already running there:\n\n    pontoon join --token {worker} {address}\n\n\
         To add it as a manager, use the token that `pontoon join-token manager` prints.\n\
         To open the dashboard: pontoon ui\n\
         For kubectl: pontoon kubeconfig --file ~/.kube/config",
        node = cluster.known.node,
        worker = cluster.known.worker_token,
        address = cluster.known.address,
    );
    output::print_result(output, cluster.document(), &message)?;
    if options.advertise_addr.is_none() {
        note_other_addresses(&cluster.known).await;
    }
    Ok(())
}

/// Says so if the first manager of this new cluster has taken the default among several addresses.
pub(super) async fn note_other_addresses(cluster: &NewCluster) {
    let Ok(Some((default, _))) = host::default_address().await else { return };
    let advertised = cluster.address.parse::<SocketAddr>();
    if advertised.is_ok_and(|advertised| advertised.ip() == default)
        && let Some(choice) = describe_choice(default).await
    {
        output::note(&choice);
    }
}

/// How the managers return that a restore or a forced cluster has removed.
pub(super) const RETURN_ADVICE: &str = "Keep their data directories, because your volumes are \
     stored there. To add a manager back, get a join command from `pontoon join-token manager` \
     and run it on that manager with --force. Rejoin each manager before you start the next, or \
     they could bring the old cluster back up.";

/// `pontoon init --force-new-cluster`.
async fn force_new_cluster(
    client: &DaemonClient,
    output: OutputFormat,
    confirm: Confirm,
) -> anyhow::Result<()> {
    check(client, "force-new-cluster", &Value::Null, confirm).await?;
    let question = Question::permanent(
        "This removes the other managers from the cluster. You must never start them again with \
         their old state.",
    );
    if confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }

    let spinner = output::spinner("creating a new cluster with only this manager …");
    let cluster =
        client.post_as::<ForcedCluster>("/pontoon/v1/force-new-cluster", &Value::Null).await?;
    drop(spinner);
    let message = format!(
        "This node ({}) is the only manager now. The other managers were removed. \
         {RETURN_ADVICE}\nThe previous cluster state is saved in the data directory as \
         store.before-force (or as store/before-force if the store is a mount point).",
        cluster.known.node
    );
    output::print_result(output, cluster.document(), &message)
}

/// The options of `join` in those of `up` or `install`, with the token from its file. `None`
/// without `--join`.
///
/// # Errors
/// When the file cannot be read, or the token is given twice.
pub(super) fn join_options(options: &cli::UpOptions) -> anyhow::Result<Option<cli::JoinOptions>> {
    let Some((token, manager)) = options.join.clone() else { return Ok(None) };
    let token = match (token, &options.token_file) {
        (Some(_), Some(_)) => {
            anyhow::bail!(
                "--join {manager} already includes a token, so you can't use --token-file"
            )
        }
        (None, Some(file)) => Some(secret::read(file)?),
        (token, None) => token,
    };
    Ok(Some(cli::JoinOptions {
        token,
        token_file: None,
        manager,
        advertise_addr: None,
        force: false,
        trial: options.trial,
    }))
}

/// `pontoon join`.
///
/// # Errors
/// When the manager rejects this node or the token.
pub(super) async fn join(
    client: &DaemonClient,
    output: OutputFormat,
    options: &cli::JoinOptions,
) -> anyhow::Result<()> {
    let manager = &options.manager;
    let token_from_file = options.token_file.as_deref().map(secret::read).transpose()?;
    let body = JoinParameters {
        token: token_from_file.or_else(|| options.token.clone()),
        manager: manager.clone(),
        advertise_addr: options.advertise_addr,
        force: options.force,
        skip_network_check: options.trial.skip_network_check,
    };
    let spinner = output::spinner(format!("joining the cluster of {manager} …"));
    let response = client.post_as::<Joined>("/pontoon/v1/join", &body).await?;
    drop(spinner);
    let Joined { node, role, already, problem, unreached, .. } = &response.known;
    let message = match (already, problem) {
        (false, _) => {
            let former = super::store::former_state_note(response.document());
            format!("This node ({node}) is a {role} of the cluster.{former}")
        }
        (true, None) => {
            let warning = unreached.as_ref().map(|reason| {
                format!(
                    " Its membership is unconfirmed, because {manager} could not be reached: \
                     {reason}. If you removed this node or restored the cluster, run this command \
                     again with --force."
                )
            });
            let warning = warning.unwrap_or_default();
            format!("This node ({node}) is already a {role} of that cluster.{warning}")
        }
        (true, Some(problem)) => anyhow::bail!(
            "this node ({node}) is already a {role} of that cluster, but cannot reconnect: \
             {problem}. The node will keep retrying. To leave the cluster instead, run `pontoon \
             leave`"
        ),
    };
    output::print_result(output, response.document(), &message)
}

/// Has the daemon check a request without carrying it out, if someone will read the result.
///
/// # Errors
/// When the daemon would refuse the request.
pub(super) async fn check(
    client: &DaemonClient,
    request: &str,
    body: &Value,
    confirm: Confirm,
) -> anyhow::Result<()> {
    if !confirm.wants_checks() {
        return Ok(());
    }
    match client.post(&format!("/pontoon/v1/{request}/check"), body).await {
        Err(error) if is_not_found(&error) => {
            anyhow::ensure!(!confirm.dry_run, "the daemon is too old for a dry run; upgrade it");
            Ok(())
        }
        result => result.map(drop),
    }
}

/// `pontoon leave`.
///
/// # Errors
/// When the cluster would lose its quorum without this node, unless forced.
pub(super) async fn leave(
    client: &DaemonClient,
    output: OutputFormat,
    options: &cli::LeaveOptions,
) -> anyhow::Result<()> {
    let body = LeaveParameters { force: options.force };
    check(client, "leave", &json!(body), options.confirm).await?;
    // The node can join again, and the last manager keeps a copy of the cluster state.
    let question = Question::undoable(
        "This stops this node's pods, and removes it from its cluster. Volumes and images are kept.",
    );
    if options.confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }

    let spinner = output::spinner("leaving the cluster …");
    let response = client.post_as::<LeftCluster<RemainingData>>("/pontoon/v1/leave", &body).await?;
    drop(spinner);
    let remaining = response.known.remaining.clone();
    remaining.unwrap_or_default().to_string().lines().for_each(output::note);
    let mut message =
        "This node has left its cluster. Volumes, snapshots, images and the audit log were kept."
            .to_owned();
    if options.force {
        message.push_str(
            " If the cluster still lists this node, run `pontoon node rm NAME --force` on a \
             manager before you rejoin.",
        );
    }
    output::print_result(output, response.document(), &message)
}

/// `pontoon stop-pods`. Succeeds if the daemon is not running, because this must not delay a
/// shutdown.
///
/// # Errors
/// When containers still run after they were killed, or the daemon may run but cannot be reached.
pub(super) async fn stop_pods(client: &DaemonClient, output: OutputFormat) -> anyhow::Result<()> {
    if let Err(error) = client.connect().await {
        // Without permission to use the socket, for example, there may be pods to stop.
        let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
        if !matches!(kind, Some(ErrorKind::NotFound | ErrorKind::ConnectionRefused)) {
            return Err(error);
        }
        return output::print_result(
            output,
            &json!(StoppedPods { pods: 0 }),
            "the daemon is not running: there is nothing to stop",
        );
    }
    let response = stop_pods_of(client, "this node").await?;
    output::print_result(
        output,
        response.document(),
        &format!("stopped {} pods", response.known.pods),
    )
}

/// Stops the pods of the client's node, and shows how long that can take. Returns the daemon's
/// response.
///
/// # Errors
/// When containers still run after they were killed, or the daemon is not responding.
pub(super) async fn stop_pods_of(
    client: &DaemonClient,
    node: &str,
) -> anyhow::Result<Whole<StoppedPods>> {
    // The server's shutdown waits for this command, so a daemon that hangs must not block it.
    let status = client.get_as::<Status>("/pontoon/v1/status");
    let status = tokio::time::timeout(STOP_PODS_MARGIN, status).await;
    let status = status.context("the daemon is not responding")??;
    let grace = status.known.shutdown_grace_period_seconds.unwrap_or_default();
    let _spinner = output::spinner(format!(
        "stopping the pods of {node}, which have up to {grace} s to end …"
    ));
    let response = client.post_as::<StoppedPods>("/pontoon/v1/stop-pods", &Value::Null);
    let response =
        tokio::time::timeout(STOP_PODS_MARGIN + Duration::from_secs(grace), response).await;
    response.context("the daemon is not responding")?
}

/// `pontoon join-token` on a manager, whose firewall may block the new server.
///
/// # Errors
/// When this node is not a manager.
pub(super) async fn join_token(global: &Global, options: &JoinTokenOptions) -> anyhow::Result<()> {
    let client = &DaemonClient::new(&global.run_dir);
    join_token::run(client, global.output, options).await?;
    if join_token::has_advice(global.output, options) {
        firewall::note_if_new_nodes_are_blocked(client).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[tokio::test]
    async fn there_is_nothing_to_stop_only_if_no_daemon_runs() {
        let dir = tempfile::tempdir().unwrap();
        let stop_pods = async |run_dir: &Path| {
            stop_pods(&DaemonClient::new(run_dir), OutputFormat::Table).await
        };
        stop_pods(&dir.path().join("missing")).await.unwrap();
        let unreachable = dir.path().join("link-to-itself");
        std::os::unix::fs::symlink(&unreachable, &unreachable).unwrap();
        let error = stop_pods(&unreachable).await.unwrap_err().to_string();
        assert!(error.contains("reach the daemon"), "{error}");
    }
}
