//! Stories of a database whose node is lost. The user recovers it with `node recover`, or with
//! `db restore` and `db switch`. Then the old node returns with its outdated data.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use pontoon_admin_types::databases::DatabaseAction;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_model::names::TAINT_OUT_OF_SERVICE;
use pontoon_operations::{OperationRun, ReportStep, StoredOperation};
use pontoon_volumes::{DataReplacement, LostNodes, RecoverNode};
use tokio::time::{Instant, sleep, timeout};

use super::Story;
use crate::db_commands::{DATABASE, log_progress};
use crate::faults::FaultKind;
use crate::system::random;
use crate::user::{NAMESPACE, User};

pub(super) const STORIES: &[Story] = &[
    Story {
        name: "lost-node",
        steps: 60,
        seeds_in_ci: &[16],
        run: |user| recover(user).boxed_local(),
    },
    Story {
        name: "lost-node-switch",
        steps: 60,
        seeds_in_ci: &[9],
        run: |user| switch(user).boxed_local(),
    },
    Story {
        name: "lost-bind",
        steps: 1,
        seeds_in_ci: &[0],
        run: |user| return_before_swap(user).boxed_local(),
    },
];

/// How far the archive may be behind.
const LOSS_MAX: Duration = Duration::from_secs(60);
/// How long a command may take to refuse what needs the lost node.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a node's outage or a drain.
const RETRY_DELAY: Duration = Duration::from_secs(21);
const REACTION_MILLISECONDS_MAX: u64 = 5000;

/// Returns the node, which had rows that are in the WAL archive but not in the dump.
async fn lose_database_node(user: &User) -> &'static str {
    let other_services = user.cluster.seen.lock().writes.clone();
    user.set_up_backups().await;
    let has_dump = async || user.cluster.repository.lock().has_dump().then_some(());
    user.wait_for("the database is dumped", has_dump).await;
    user.wait_for_recovery_window().await;
    sleep(Duration::from_secs(1)).await;

    let server = user.server(DATABASE);
    let time = Timestamp::now();
    let began = Instant::now();
    let is_archived = async || user.recovery_windows().await.pop().filter(|last| last.until > time);
    user.wait_for("the rows are archived", is_archived).await;
    assert!(began.elapsed() <= LOSS_MAX, "the archive is too far behind");

    user.agree_to_keep_only(server.rows);
    for (service, write) in other_services {
        if write.node == server.node {
            user.cluster.seen.lock().ledger.agree_to_loss(&service, write.content.rows);
        }
    }
    tracing::warn!(node = server.node, "the node is lost");
    user.cluster.power_off(server.node);
    sleep(Duration::from_millis(random() % REACTION_MILLISECONDS_MAX)).await;
    server.node
}

async fn recover_node(user: &User, node: &str) -> Result<(), RpcError> {
    let report = Arc::new(log_progress);
    let recovery = RecoverNode::perform(user.volumes(), node.to_owned(), true, report).await?;
    let problem = recovery.volumes.into_iter().find_map(|volume| volume.problem);
    problem.map_or(Ok(()), |problem| Err(RpcError::conflict(problem)))
}

/// The app is down until the command has succeeded, so the user tries again if the other node or
/// another command has got in the way.
async fn insist(
    user: &User,
    node: &str,
    command: impl AsyncFn() -> Result<(), RpcError>,
) -> Result<(), RpcError> {
    match command().await {
        Err(error) if matches!(user.fault.kind, FaultKind::KillNode | FaultKind::Run(_)) => {
            tracing::info!(error.message, "the user will try again");
            sleep(RETRY_DELAY).await;
            match user.stack().await {
                Some(_) => command().await,
                // A removed stack has no `db` commands, and its deploy would ask for this.
                None => recover_node(user, node).await,
            }
        }
        result => result,
    }
}

/// The node must start no second server, even once it is active and the stack is deployed again.
async fn bring_back(user: &User, node: &'static str) {
    tracing::warn!(node, "the lost node returns");
    user.cluster.power_on(node);
    user.settle().await;

    let activate = async || {
        let mut object: Node = user.objects().get_as(None, node).await.unwrap();
        let taints = object.spec.get_or_insert_default().taints.get_or_insert_default();
        taints.retain(|taint| taint.key != TAINT_OUT_OF_SERVICE);
        user.objects().update_as(&object).await.ok()
    };
    user.wait_for("the node is active", activate).await;
    user.prepare(user.deploy_again()).await;
    assert_ne!(user.server(DATABASE).node, node);
}

async fn recover(user: &User) {
    user.create_database().await;
    let node = lose_database_node(user).await;

    let command = async || recover_node(user, node).await;
    user.run("node recover", async || insist(user, node, &command).await).await;

    bring_back(user, node).await;
}

async fn switch(user: &User) {
    user.declare_database().await;
    let node = lose_database_node(user).await;
    user.db(DatabaseAction::Restore { time: None }).await.unwrap();

    let refusal = timeout(REFUSAL_TIMEOUT, user.db(DatabaseAction::Switch)).await;
    let refusal = refusal.expect("db switch waits for the lost node");
    assert!(refusal.unwrap_err().message.contains("--node-is-off"));

    let command = async || user.db_with(DatabaseAction::Switch, true).await.map(drop);
    user.run("db switch", async || insist(user, node, &command).await).await;

    bring_back(user, node).await;
}

/// Instead of the seed's fault, the lost node returns while a bind mount's pods are stopping.
async fn return_before_swap(user: &User) {
    let [lost, target] = ["a", "b"];
    let formers = || user.cluster.disks.lock()[target].bind_formers.clone();
    // It runs in this task, so that each report arrives before the next step.
    let restore = async |name: &str, report: Arc<ReportStep>| {
        let claim = ClaimName { namespace: NAMESPACE.to_owned(), name: "files".to_owned() };
        let path = format!("/srv/files@{target}");
        let request = DataReplacement::of_former_files(claim, &path, name.to_owned());
        let request = DataReplacement { lost_node: Some(lost.to_owned()), ..request };
        let run = OperationRun { id: name.to_owned(), is_resumed: false, report };
        request.run(user.volumes(), &run).await
    };
    user.cluster.disks.lock().get_mut(target).unwrap().bind_formers =
        vec!["first".to_owned(), "second".to_owned()];

    let has_joined = async || user.volumes().view.read().node(lost).map(drop);
    user.wait_for("the node has joined", has_joined).await;
    user.cluster.power_off(lost);
    LostNodes::new(user.volumes()).declare_off(lost).await.unwrap();
    restore("first", Arc::new(log_progress)).await.unwrap();
    assert_eq!(formers(), ["second"]);

    let cluster = Arc::clone(&user.cluster);
    let return_late = move |step: String| {
        if step.ends_with("stopping the application") {
            cluster.power_on(lost);
        }
    };
    let result = restore("second", Arc::new(return_late)).await;
    assert!(result.unwrap_err().message.contains("is back with its own data"));
    assert_eq!(formers(), ["second"]);
}
