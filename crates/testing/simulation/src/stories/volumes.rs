//! Stories of a stack whose volumes come from a StorageClass: a deploy with a migration, a move, a
//! rollback with data, a restore, and a deploy that fails.

use std::sync::Arc;

use futures::FutureExt;
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_model::names::PROVISIONER_LOCAL;
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::{DataRestore, StackDeployment, StackSpec};
use pontoon_volumes::{RestoreSource, VolumeMove, VolumeRestore};
use serde_json::json;

use super::Story;
use crate::agent::{BROKEN_VERSION, LastWrite};
use crate::cluster::NODES;
use crate::faults::FaultKind;
use crate::user::{NAMESPACE, Outcome, User, spec_of};

pub(super) const STORIES: &[Story] = &[
    Story {
        name: "migrate",
        steps: 100,
        seeds_in_ci: &[7],
        run: |user| migrate(user).boxed_local(),
    },
    Story {
        name: "move",
        steps: 100,
        seeds_in_ci: &[8],
        run: |user| move_volume(user).boxed_local(),
    },
    Story {
        name: "rollback",
        steps: 100,
        seeds_in_ci: &[7],
        run: |user| roll_back(user).boxed_local(),
    },
    Story {
        name: "restore",
        steps: 100,
        seeds_in_ci: &[9],
        run: |user| restore(user).boxed_local(),
    },
    Story {
        name: "failed-deploy",
        steps: 100,
        seeds_in_ci: &[7],
        run: |user| fail_to_deploy(user).boxed_local(),
    },
];

const COMPOSE_FILE: &str = "
services:
  db:
    image: pontoon.local/hello
    environment: {VERSION: NUMBER}
    volumes: [db:/data]
    x-pre_deploy: {command: [migrate]}
  uploads:
    image: pontoon.local/hello
    environment: {VERSION: 0}
    volumes: [uploads:/data]
volumes:
  db: {driver: simulated}
  uploads: {driver: simulated}
";

fn version(number: u32) -> StackSpec {
    spec_of(&COMPOSE_FILE.replace("NUMBER", &number.to_string()))
}

fn last_write(user: &User) -> LastWrite {
    user.cluster.seen.lock().writes["db"].clone()
}

fn claim(user: &User) -> ClaimName {
    ClaimName { namespace: NAMESPACE.to_owned(), name: last_write(user).claim }
}

fn losses(user: &User) -> u32 {
    user.cluster.seen.lock().ledger.losses("db")
}

async fn set_up(user: &User) {
    let class = json!({
        "metadata": {"name": "simulated"},
        "provisioner": PROVISIONER_LOCAL,
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    let class: StorageClass = serde_json::from_value(class).unwrap();
    user.objects().create_as(&class).await.unwrap();
    user.prepare(user.deploy(version(1))).await;
}

/// Deploys a migration, and agrees to go back to its snapshots. Returns its deployment.
async fn set_up_snapshots(user: &User) -> StackDeployment {
    set_up(user).await;
    let before = user.cluster.seen.lock().writes.clone();
    let migration = user.prepare(user.deploy(version(2))).await;
    for (service, write) in before {
        if migration.status.copies.iter().flatten().any(|copy| copy.claim == write.claim) {
            user.cluster.seen.lock().ledger.agree_to_loss(&service, write.content.rows);
        }
    }
    migration
}

async fn migrate(user: &User) {
    set_up(user).await;

    let outcome = user.run("deploy", async || user.deploy(version(2)).await).await;

    if outcome == Outcome::Done {
        let database = last_write(user);
        assert_eq!(database.version, 2);
        if user.fault.kind != FaultKind::KillNode {
            assert_eq!(database.content.migrations, [1, 2], "each migration runs once");
        }
    }
}

async fn move_volume(user: &User) {
    set_up(user).await;
    let claim = claim(user);
    let target = NODES[usize::from(last_write(user).node == NODES[0])];

    let command = async || {
        let report = Arc::new(drop);
        VolumeMove::perform(user.volumes(), claim.clone(), target.to_owned(), None, report).await
    };

    if user.run("volume move", command).await == Outcome::Done {
        assert_eq!(last_write(user).node, target);
    }
}

async fn roll_back(user: &User) {
    let migration = set_up_snapshots(user).await;
    user.cluster.seen.lock().pairings.clear();

    let command = async || {
        let spec = version(1);
        let restore =
            DataRestore { request: spec.request.clone(), deployment: migration.spec.number };
        user.deploy(StackSpec { rollback_to: Some(1), restore_data: Some(restore), ..spec }).await
    };

    if user.run("rollback", command).await == Outcome::Done {
        let database = last_write(user);
        assert_eq!((database.version, database.content.migrations), (1, vec![1]));
        assert_eq!(losses(user), 1);
        for (version, schema) in &user.cluster.seen.lock().pairings {
            assert_eq!(version, schema, "a version has run on the data of another");
        }
    }
}

async fn restore(user: &User) {
    let migration = set_up_snapshots(user).await;
    let claim = claim(user);
    let copy = migration.status.copies.iter().flatten().find(|copy| copy.claim == claim.name);

    let command = async || {
        let from = RestoreSource::Copy { name: Some(copy.unwrap().name.clone()), only: false };
        VolumeRestore::perform(user.volumes(), claim.clone(), from, None, Arc::new(drop)).await
    };

    if user.run("volume restore", command).await == Outcome::Done {
        assert_eq!(losses(user), 1, "the data is replaced exactly once");
    }
}

async fn fail_to_deploy(user: &User) {
    set_up(user).await;

    let command = async || {
        let status = user.submit(version(BROKEN_VERSION)).await?.status;
        match status.phase {
            DeploymentPhase::RolledBack => Ok(()),
            phase => Err(RpcError::conflict(format!("{phase:?}: {}", status.cause))),
        }
    };

    user.run("failing deploy", command).await;
    assert_eq!(last_write(user).version, 1);
}
