//! Stories of a stack that takes over a Compose project which dockerd runs. One service has a
//! published port and another has a domain. Both write for each request that reaches them.

use std::time::Duration;

use futures::FutureExt;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::records_named;
use pontoon_model::stack::{ContainerEngine, DeploymentPhase, OriginalContainer, OriginalMount};
use pontoon_stack_types::TakeoverOutcome;
use tokio::time::sleep;

use super::Story;
use crate::agent::BROKEN_VERSION;
use crate::cluster::NODES;
use crate::faults::FaultKind;
use crate::second_commands::SecondCommand;
use crate::user::{Outcome, STACK, User};

pub(super) const STORIES: &[Story] = &[
    Story {
        name: "takeover",
        steps: 80,
        seeds_in_ci: &[8],
        run: |user| take_over(user).boxed_local(),
    },
    Story {
        name: "failed-takeover",
        steps: 80,
        seeds_in_ci: &[2],
        run: |user| fail_to_take_over(user).boxed_local(),
    },
    Story {
        name: "abandoned-takeover",
        steps: 90,
        seeds_in_ci: &[8],
        run: |user| take_over_after_failed_undo(user).boxed_local(),
    },
];

const COMPOSE_FILE: &str = "
services:
  web:
    image: pontoon.local/hello
    environment: {VERSION: 1, WRITES: requests}
    ports: ['8080:80']
    volumes: [web:/data]
  api:
    image: pontoon.local/hello
    environment: {VERSION: 1, WRITES: requests}
    x-ports: ['shop.example.com:8000/http']
    volumes: [api:/data]
  worker:
    image: pontoon.local/hello
    environment: {VERSION: NUMBER}
volumes: {web: {}, api: {}}
";

fn compose_file(worker_version: u32) -> String {
    COMPOSE_FILE.replace("NUMBER", &worker_version.to_string())
}

fn original(service: &str) -> OriginalContainer {
    let volume = format!("{STACK}_{service}");
    let mount = OriginalMount {
        source: format!("/var/lib/docker/volumes/{volume}/_data"),
        volume,
        target: "/data".to_owned(),
        is_writable: true,
        is_in_project: false,
    };
    OriginalContainer {
        engine: ContainerEngine::Docker,
        id: service.to_owned(),
        name: format!("{STACK}-{service}-1"),
        image: "pontoon.local/hello".to_owned(),
        project: STACK.to_owned(),
        service: service.to_owned(),
        is_running: true,
        restart_policy: "always".to_owned(),
        restart_retries: 0,
        mounts: vec![mount],
    }
}

async fn set_up(user: &User) {
    for container in ["web", "api"].map(original) {
        let mut disks = user.cluster.disks.lock();
        let disk = disks.get_mut(NODES[1]).unwrap();
        disk.volumes.create(&container.mounts[0].source);
        disk.containers.push(container);
    }
    user.directory.replace(Some(compose_file(1)));
    user.settle().await;
}

fn running_originals(user: &User) -> usize {
    let disks = user.cluster.disks.lock();
    disks[NODES[1]].containers.iter().filter(|container| container.is_running).count()
}

async fn take_over(user: &User) {
    set_up(user).await;
    deploy_directory(user).await;
}

async fn deploy_directory(user: &User) {
    if user.run("takeover", async || user.deploy_again().await).await == Outcome::Done {
        assert_eq!(running_originals(user), 0);
    }
}

/// The worker never becomes healthy.
async fn fail_to_take_over(user: &User) {
    set_up(user).await;

    let command = async || {
        let spec = user.read_project(&compose_file(BROKEN_VERSION)).await?;
        match user.submit(spec).await?.status.phase {
            DeploymentPhase::Succeeded => Err(RpcError::conflict("the deploy has succeeded")),
            _ => Ok(()),
        }
    };

    if user.run("failing takeover", command).await == Outcome::Done {
        assert_eq!(running_originals(user), 2, "the project runs as before");
    }
}

/// Starts or stops the originals by hand.
fn set_running(user: &User, is_running: bool) {
    let mut disks = user.cluster.disks.lock();
    for container in &mut disks.get_mut(NODES[1]).unwrap().containers {
        container.is_running = is_running;
        if is_running { "always" } else { "no" }.clone_into(&mut container.restart_policy);
    }
}

/// The node is off during the undo and during `stack rm`, so the copies stay. The originals then
/// get more writes.
async fn take_over_after_failed_undo(user: &User) {
    set_up(user).await;
    let spec = user.read_project(&compose_file(BROKEN_VERSION)).await.unwrap();
    let has_copy = |name: &str| !records_named(&user.volumes().view.read(), name).is_empty();
    let lose_node = async {
        let are_copied = async || (has_copy("shop_web") && has_copy("shop_api")).then_some(());
        user.wait_for("the data is copied", are_copied).await;
        user.cluster.power_off(NODES[1]);
    };
    let (deployment, ()) = futures::join!(user.submit(spec), lose_node);
    assert_eq!(deployment.unwrap().status.takeover, Some(TakeoverOutcome::UndoFailed));
    user.run_second_command(SecondCommand::RemoveStack).await;
    user.wait_for("the stack is gone", async || user.stack().await.is_none().then_some(())).await;

    user.cluster.power_on(NODES[1]);
    sleep(Duration::from_secs(5)).await;
    set_running(user, true);
    user.settle().await;
    assert!(has_copy("shop_web"));

    // Beside stopped originals, a volume passes for a removed stack's data. But if another fault
    // made this takeover fail, nothing would run.
    if matches!(user.fault.kind, FaultKind::KillLeader | FaultKind::KillClient) {
        set_running(user, false);
    }
    deploy_directory(user).await;
}
