//! Stories of the `db` commands that copy a database and switch to the copy: an upgrade, its undo,
//! a clone and an import.

use futures::FutureExt;
use pontoon_admin_types::databases::{DatabaseAction, DatabaseOutcome};
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::copy_name;

use super::Story;
use crate::db_commands::{DATABASE, FIRST_VERSION, file_with_databases};
use crate::faults::FaultKind;
use crate::ledger::Rows;
use crate::second_commands::SecondCommand;
use crate::system::random;
use crate::user::{Outcome, STACK, User, spec_of};

pub(super) const STORIES: &[Story] = &[
    Story {
        name: "db-upgrade",
        steps: 145,
        seeds_in_ci: &[35],
        run: |user| upgrade(user).boxed_local(),
    },
    Story { name: "db-undo", steps: 50, seeds_in_ci: &[12], run: |user| undo(user).boxed_local() },
    Story {
        name: "db-clone",
        steps: 100,
        seeds_in_ci: &[33],
        run: |user| clone(user).boxed_local(),
    },
    Story {
        name: "db-import",
        steps: 115,
        seeds_in_ci: &[11],
        run: |user| import(user).boxed_local(),
    },
    Story {
        name: "db-unhealthy",
        steps: 115,
        seeds_in_ci: &[0],
        run: |user| import_unhealthy(user).boxed_local(),
    },
];

const NEXT_VERSION: u32 = FIRST_VERSION + 1;
/// The service that a clone reads.
const SOURCE: &str = "source";
/// No service writes a row with such a high number.
const DUMPED_ROW: u64 = 1 << 40;

fn upgrade_action() -> DatabaseAction {
    DatabaseAction::Upgrade { version: NEXT_VERSION.to_string() }
}

async fn upgrade(user: &User) {
    user.create_database().await;

    if user.run("db upgrade", async || user.db(upgrade_action()).await).await == Outcome::Done {
        assert_eq!(user.server(DATABASE).major, NEXT_VERSION);
    }
}

/// The old data is read-only after an upgrade, but not after an import. The user first tries to
/// free disk space, by deleting every volume that isn't in use.
async fn undo(user: &User) {
    user.create_database().await;
    let before = user.server(DATABASE).rows;
    if random().is_multiple_of(2) {
        user.prepare(user.db(upgrade_action())).await;
    } else {
        user.agree_to_keep_only(Rows(vec![DUMPED_ROW]));
        user.prepare(import_dump(user)).await;
    }
    let losses = user.database_losses();
    user.run_second_command(SecondCommand::RemoveVolumes).await;
    user.run_second_command(SecondCommand::Prune).await;
    user.settle().await;
    user.agree_to_keep_only(before);

    if user.run("db undo", async || user.db(DatabaseAction::Undo).await).await == Outcome::Done {
        assert_eq!(user.server(DATABASE).major, FIRST_VERSION);
        assert_eq!(user.database_losses(), losses + 1);
    }
}

async fn clone(user: &User) {
    user.prepare(user.deploy(spec_of(&file_with_databases(&[DATABASE, SOURCE])))).await;
    user.agree_to_keep_only(user.server(SOURCE).rows);
    let action =
        DatabaseAction::Clone { stack: STACK.to_owned(), database: Some(SOURCE.to_owned()) };

    if user.run("db clone", async || user.db(action.clone()).await).await == Outcome::Done {
        assert_eq!(user.database_losses(), 1);
    }
}

async fn import(user: &User) {
    user.create_database().await;
    user.agree_to_keep_only(Rows(vec![DUMPED_ROW]));

    // The client loads the dump, so the leader can't finish the import for it.
    let outcome = user.run("db import", async || import_dump(user).await).await;
    if outcome == Outcome::Done && user.fault.kind != FaultKind::KillClient {
        assert_eq!(user.database_losses(), 1);
    }
}

/// The imported data fails the health check while the app writes to it, so the ledger notices if the
/// switch is rolled back.
async fn import_unhealthy(user: &User) {
    user.create_database().await;
    user.agree_to_keep_only(Rows(vec![DUMPED_ROW]));

    let command = async || {
        user.cluster.seen.lock().unhealthy_row = Some(DUMPED_ROW);
        let result = import_dump(user).await;
        user.cluster.seen.lock().unhealthy_row = None;
        match result {
            Ok(_) => Err(RpcError::conflict("the import has succeeded")),
            Err(error) if error.message.contains("has switched, but it isn't healthy") => Ok(()),
            Err(error) => Err(error),
        }
    };
    let outcome = user.run("db import", command).await;
    if outcome == Outcome::Done && user.fault.kind != FaultKind::KillClient {
        assert_eq!(user.database_losses(), 1);
    }
}

async fn import_dump(user: &User) -> Result<DatabaseOutcome, RpcError> {
    let operation = user.db(DatabaseAction::BeginImport).await?.operation;
    load_dump(user)?;
    user.db(DatabaseAction::FinishImport { operation }).await
}

fn load_dump(user: &User) -> Result<(), RpcError> {
    let copy = copy_name(DATABASE);
    for disk in user.cluster.disks.lock().values_mut() {
        let found = disk.servers().find(|(_, server)| server.service == copy);
        if let Some(uid) = found.map(|(uid, _)| uid.clone()) {
            *disk.instance(&uid).unwrap().rows = Rows(vec![DUMPED_ROW]);
            return Ok(());
        }
    }
    Err(RpcError::unavailable("the copy isn't running"))
}
