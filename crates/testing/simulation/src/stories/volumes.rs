//! Stories of a stack with volumes: a deploy with a migration, a move, a rollback with data, a
//! restore, a deploy that fails, and the loss of a directory. The volumes come from a StorageClass,
//! or are Docker's named volumes.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_model::names::{DOCKER_VOLUMES_DIRECTORY, PROVISIONER_LOCAL};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::{DataRestore, StackSpec};
use pontoon_volumes::{Archives, DataReplacement, DataSource, VolumeMove};
use serde_json::json;
use tokio::time::sleep;

use super::Story;
use crate::agent::{BROKEN_VERSION, LastWrite};
use crate::cluster::NODES;
use crate::faults::FaultKind;
use crate::user::{NAMESPACE, Outcome, STACK, User, spec_of};

pub(super) const STORIES: &[Story] = &[
    Story {
        name: "migrate",
        steps: 70,
        seeds_in_ci: &[8],
        run: |user| migrate(user, CLASS).boxed_local(),
    },
    Story {
        name: "move",
        steps: 30,
        seeds_in_ci: &[9],
        run: |user| move_volume(user, CLASS).boxed_local(),
    },
    Story {
        name: "rollback",
        steps: 100,
        seeds_in_ci: &[8],
        run: |user| roll_back(user, CLASS).boxed_local(),
    },
    Story {
        name: "restore",
        steps: 30,
        seeds_in_ci: &[10],
        run: |user| restore(user, CLASS).boxed_local(),
    },
    Story {
        name: "failed-deploy",
        steps: 90,
        seeds_in_ci: &[11],
        run: |user| fail_to_deploy(user, NAMED).boxed_local(),
    },
    Story {
        name: "named-move",
        steps: 30,
        seeds_in_ci: &[13],
        run: |user| move_volume(user, NAMED).boxed_local(),
    },
    Story {
        name: "named-rollback",
        steps: 100,
        seeds_in_ci: &[12],
        run: |user| roll_back(user, NAMED).boxed_local(),
    },
    Story {
        name: "named-restore",
        steps: 30,
        seeds_in_ci: &[8],
        run: |user| restore(user, NAMED).boxed_local(),
    },
    Story {
        name: "quick-command",
        steps: 80,
        seeds_in_ci: &[8],
        run: |user| migrate_quickly(user, compose_file(NAMED)).boxed_local(),
    },
    Story {
        name: "lost-volume",
        steps: 30,
        seeds_in_ci: &[5],
        run: |user| lose_volume(user).boxed_local(),
    },
];

/// The drivers of volumes.
const CLASS: &str = "simulated";
const NAMED: &str = "local";

const COMPOSE_FILE: &str = "
volumes:
  db: {driver: DRIVER}
  uploads: {driver: DRIVER}
services:
  db:
    image: pontoon.local/hello
    environment: {VERSION: NUMBER}
    volumes: [db:/data]
    x-pre_deploy: {command: [migrate]}
";
/// Each service slows a run down, so only a rollback with data has this one, too.
const SECOND_SERVICE: &str = "
  uploads:
    image: pontoon.local/hello
    volumes: [uploads:/data]
";

fn compose_file(driver: &str) -> String {
    COMPOSE_FILE.replace("DRIVER", driver)
}

fn version(number: u32, file: &str) -> StackSpec {
    spec_of(&file.replace("NUMBER", &number.to_string()))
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

async fn set_up(user: &User, file: &str) {
    let class = json!({
        "metadata": {"name": CLASS},
        "provisioner": PROVISIONER_LOCAL,
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    let class: StorageClass = serde_json::from_value(class).unwrap();
    user.objects().create_as(&class).await.unwrap();
    user.prepare(user.deploy(version(1, file))).await;
}

/// Takes a snapshot of the database, and agrees to go back to it. Returns its name.
async fn take_snapshot(user: &User) -> String {
    let rows = last_write(user).content.rows;
    user.cluster.seen.lock().ledger.agree_to_loss("db", rows);
    let archives = Archives::new(user.volumes());
    user.prepare(archives.prepare_backup(&claim(user), None, None, &drop)).await.name
}

async fn migrate(user: &User, driver: &str) {
    let file = compose_file(driver);
    set_up(user, &file).await;
    migrate_again(user, &file).await;
}

async fn set_cordoned(user: &User, node: &str, is_cordoned: bool) {
    let patch = Patch::Merge(json!({"spec": {"unschedulable": is_cordoned}}));
    let (nodes, options) = (resource::NODES, WriteOptions::default());
    user.objects().patch(nodes, None, node, &patch, WrittenPart::None, &options).await.unwrap();
}

/// The first pre-deploy command ends long before its node reports the new volume. Meanwhile, only
/// the other node takes new pods.
async fn migrate_quickly(user: &User, file: String) {
    user.settle().await;
    *user.cluster.are_reports_late.lock() = true;
    let node_of_command = || {
        let cache = user.volumes().view.read();
        cache.list::<Pod>(None).find_map(|pod| pod.node_name().map(str::to_owned))
    };
    let tempt_scheduler = async {
        let node = loop {
            if let Some(node) = node_of_command() {
                break node;
            }
            sleep(Duration::from_millis(5)).await;
        };
        set_cordoned(user, &node, true).await;
        sleep(Duration::from_secs(4)).await;
        *user.cluster.are_reports_late.lock() = false;
        sleep(Duration::from_secs(4)).await;
        set_cordoned(user, &node, false).await;
    };
    futures::join!(set_up(user, &file), tempt_scheduler);

    assert_eq!(last_write(user).content.migrations, [1], "the service has its command's data");
    migrate_again(user, &file).await;
}

async fn migrate_again(user: &User, file: &str) {
    let outcome = user.run("deploy", async || user.deploy(version(2, file)).await).await;

    if outcome == Outcome::Done {
        let database = last_write(user);
        assert_eq!(database.version, 2);
        if user.fault.kind != FaultKind::KillNode {
            assert_eq!(database.content.migrations, [1, 2], "each migration runs once");
        }
    }
}

async fn move_volume(user: &User, driver: &str) {
    set_up(user, &compose_file(driver)).await;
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

async fn roll_back(user: &User, driver: &str) {
    let file = compose_file(driver) + SECOND_SERVICE;
    set_up(user, &file).await;
    let before = user.cluster.seen.lock().writes.clone();
    let migration = user.prepare(user.deploy(version(2, &file))).await;
    for (service, write) in before {
        user.cluster.seen.lock().ledger.agree_to_loss(&service, write.content.rows);
    }
    user.cluster.seen.lock().pairings.clear();

    let command = async || {
        let spec = version(1, &file);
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

async fn restore_snapshot(user: &User, name: &str) -> Result<(), RpcError> {
    let from = DataSource::Copy { name: name.to_owned(), only: false };
    DataReplacement::new(claim(user), from).perform(user.volumes(), Arc::new(drop)).await.map(drop)
}

async fn restore(user: &User, driver: &str) {
    set_up(user, &compose_file(driver)).await;
    let snapshot = take_snapshot(user).await;

    let command = async || restore_snapshot(user, &snapshot).await;

    if user.run("volume restore", command).await == Outcome::Done {
        assert_eq!(losses(user), 1, "the data is replaced exactly once");
    }
}

/// A node reboots without the directory of a named volume. The service must wait for a restore.
async fn lose_volume(user: &User) {
    set_up(user, &compose_file(NAMED)).await;
    let snapshot = take_snapshot(user).await;
    let node = last_write(user).node;
    let directory = format!("/{DOCKER_VOLUMES_DIRECTORY}/{STACK}_db");
    user.cluster.power_off(node);
    user.cluster.disks.lock().get_mut(node).unwrap().volumes.remove(&directory).unwrap();
    user.cluster.power_on(node);
    sleep(Duration::from_secs(2)).await;

    // The app can't run until a restore has succeeded.
    let command = async || {
        while restore_snapshot(user, &snapshot).await.is_err() {
            sleep(Duration::from_secs(5)).await;
        }
        Ok(())
    };

    user.run("volume restore", command).await;
    assert_eq!(losses(user), 1);
}

async fn fail_to_deploy(user: &User, driver: &str) {
    let file = compose_file(driver);
    set_up(user, &file).await;

    let command = async || {
        let status = user.submit(version(BROKEN_VERSION, &file)).await?.status;
        match status.phase {
            DeploymentPhase::RolledBack => Ok(()),
            phase => Err(RpcError::conflict(format!("{phase:?}: {}", status.cause))),
        }
    };

    user.run("failing deploy", command).await;
    assert_eq!(last_write(user).version, 1);
}
