//! Backups off the cluster, on a real S3 server: the loss of all nodes, and faults in the middle of
//! a backup.

mod faults;
mod gate;
mod hacked_worker;
mod lost_cluster;
pub(super) mod s3;

use std::process::Command;
use std::sync::{Mutex, MutexGuard};

use serde_json::Value;

use self::gate::Gate;
use self::s3::S3;
use super::kubectl::{box_archive, split_words};
use crate::harness::require;
use crate::world::{CommandOutput, World, binary, run, wait_long_until, wait_until};

/// Machines, and the target of their backups behind its gate.
struct Site {
    gate: Gate,
    s3: Mutex<S3>,
    world: World,
}

impl Site {
    fn require_programs() {
        for program in ["busybox", "curl", "kubectl", "restic", "weed"] {
            require(program);
        }
    }

    /// The machine a must be a manager. It gets the image `box:1`.
    fn new(world: World) -> Self {
        world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();
        let s3 = S3::beside(&world, "a");
        Self { gate: Gate::before(&s3), s3: Mutex::new(s3), world }
    }

    fn s3(&self) -> MutexGuard<'_, S3> {
        self.s3.lock().unwrap()
    }

    /// `pontoon` as a client of a machine's daemon, with what opens the target. `TARGET` in the
    /// line stands for that.
    fn command(&self, at: &str, line: &str) -> Command {
        let line = line.replace("TARGET", &self.gate.target());
        let mut command = Command::new(binary());
        command.arg("--run-dir").arg(self.world.run_dir(at));
        command.arg("--data-dir").arg(self.world.data_dir(at)).args(split_words(&line));
        command.envs(s3::variables());
        command
    }

    fn pontoon(&self, at: &str, line: &str) -> CommandOutput {
        run(self.command(at, line))
    }

    fn kubectl(&self, at: &str, line: &str) -> CommandOutput {
        self.world.kubectl(at, &split_words(line))
    }

    fn docker(&self, at: &str, line: &str) -> CommandOutput {
        self.world.docker(at, &split_words(line))
    }

    fn backup_status(&self, at: &str) -> Value {
        self.world.json_or_null(at, &["backup", "status"])
    }

    /// Returns when the schedule is idle: the check is the last job of a first round.
    fn set_up_backups(&self, at: &str) {
        self.s3().wait_until_writable();
        self.pontoon(at, "backup setup TARGET").expect_ok();
        wait_long_until("the first round of backups is done", || {
            self.backup_status(at)["jobs"]["check"]["succeeded"].as_str().map(drop)
        });
    }

    /// The real restic finds no fault in any byte of any repository.
    fn assert_repository_is_sound(&self) {
        // restic does not pass the locks of dead jobs.
        for checked in self.s3().restic_in_each(&["check", "--read-data", "--no-lock"]) {
            assert!(checked.contains("no errors were found"), "{checked}");
        }
    }
}

/// The output of a command, once it succeeds.
#[track_caller]
fn once_it_works(what: &str, command: impl Fn() -> CommandOutput) -> String {
    wait_until(what, || Some(command()).filter(|result| result.ok).map(|result| result.out))
}
