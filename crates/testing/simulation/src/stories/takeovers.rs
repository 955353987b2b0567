//! Stories of a stack that takes over a Compose project which dockerd runs. One service has a
//! published port and another has a domain. Both write for each request that reaches them.

use futures::FutureExt;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::stack::{ContainerEngine, DeploymentPhase, OriginalContainer, OriginalMount};

use super::Story;
use crate::agent::BROKEN_VERSION;
use crate::cluster::NODES;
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
