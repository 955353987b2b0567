//! Stories of point-in-time recovery: a restore, the switch to it, and a clock that steps back.

use std::time::Duration;

use futures::FutureExt;
use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::databases::DatabaseAction;
use pontoon_compose::databases::copy_name;
use tokio::time::sleep;

use super::Story;
use crate::db_commands::DATABASE;
use crate::ledger::Rows;
use crate::system::{random, step_wall_clock};
use crate::user::{Outcome, User};

pub(super) const STORIES: &[Story] = &[
    Story {
        name: "db-restore",
        steps: 75,
        seeds_in_ci: &[32],
        run: |user| restore(user).boxed_local(),
    },
    Story {
        name: "db-switch",
        steps: 85,
        seeds_in_ci: &[35],
        run: |user| switch(user).boxed_local(),
    },
    Story {
        name: "clock-step",
        steps: 85,
        seeds_in_ci: &[16, 43],
        run: |user| step_clock(user).boxed_local(),
    },
    Story {
        name: "clock-switch",
        steps: 85,
        seeds_in_ci: &[16],
        run: |user| switch_after_step(user).boxed_local(),
    },
];

const CLOCK_STEP: SignedDuration = SignedDuration::from_hours(-1);
/// The clock steps before, during or after the first base backup.
const STEP_DELAY_MILLISECONDS_MAX: u64 = 8000;
/// Long enough for the app to write.
const WRITING_TIME: Duration = Duration::from_secs(1);

async fn set_up_archive(user: &User) {
    user.create_database().await;
    user.set_up_backups().await;
    user.wait_for_recovery_window().await;
}

async fn set_up_restored_copy(user: &User) {
    set_up_archive(user).await;
    user.agree_to_keep_only(user.server(DATABASE).rows);
    user.prepare(user.db(DatabaseAction::Restore { time: None })).await;
}

async fn restore(user: &User) {
    set_up_archive(user).await;
    let time = Timestamp::now();
    let wanted = user.server(DATABASE).rows;
    sleep(WRITING_TIME).await;

    let command = async || user.db(DatabaseAction::Restore { time: Some(time) }).await;

    if user.run("db restore", command).await == Outcome::Done {
        let restored = user.server(&copy_name(DATABASE)).rows;
        // The app may write one more row before the clock ticks.
        assert!(
            restored.0.starts_with(&wanted.0) && restored.0.len() <= wanted.0.len() + 1,
            "the copy has {restored:?} instead of {wanted:?}"
        );
    }
}

async fn switch(user: &User) {
    set_up_restored_copy(user).await;

    let outcome = user.run("db switch", async || user.db(DatabaseAction::Switch).await).await;

    if outcome == Outcome::Done {
        assert_eq!(user.database_losses(), 1);
    }
}

/// No window may vanish, and a restore of the latest data must still have every row from
/// before the command.
async fn step_clock(user: &User) {
    user.create_database().await;
    user.set_up_backups().await;
    sleep(Duration::from_millis(random() % STEP_DELAY_MILLISECONDS_MAX)).await;
    let earlier = user.recovery_windows().await;
    step_wall_clock(CLOCK_STEP);
    user.wait_for_recovery_window().await;
    sleep(WRITING_TIME).await;
    let wanted = user.server(DATABASE).rows;

    let command = async || user.db(DatabaseAction::Restore { time: None }).await;

    if user.run("db restore", command).await == Outcome::Done {
        assert_copy_has(user, &wanted);
    }
    user.wait_for_recovery_window().await;
    let windows = user.recovery_windows().await;
    for old in earlier {
        let is_kept = windows.iter().any(|new| new.from <= old.from && old.until <= new.until);
        assert!(is_kept, "the recovery window {old:?} has vanished");
    }
}

/// The switch starts a chain of WAL whose times are before those of the old chain. The latest data
/// is still in the new chain.
async fn switch_after_step(user: &User) {
    set_up_restored_copy(user).await;
    step_wall_clock(CLOCK_STEP);

    let outcome = user.run("db switch", async || user.db(DatabaseAction::Switch).await).await;

    if outcome == Outcome::Done {
        let has_new_window = async || {
            let mut windows = user.recovery_windows().await.into_iter();
            windows.find(|window| window.until <= Timestamp::now())
        };
        user.wait_for("the new data has a recovery window", has_new_window).await;
        let wanted = user.server(DATABASE).rows;
        user.prepare(user.db(DatabaseAction::Restore { time: None })).await;
        assert_copy_has(user, &wanted);
    }
}

fn assert_copy_has(user: &User, wanted: &Rows) {
    let restored = user.server(&copy_name(DATABASE)).rows;
    assert!(restored.0.starts_with(&wanted.0), "the copy has {restored:?} instead of {wanted:?}");
}
