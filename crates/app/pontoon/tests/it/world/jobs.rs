//! Runs the daemons' periodic jobs without waiting for their timers. A job only does the work that
//! is due, and may not have seen a very recent write yet, so poll for the result that you expect.

// Instead of waiting for a timer, call `world.run_leader_job("copy-schedules")` or
// `world.run_job("a", "conditions")`. These helpers (`crates/app/pontoon/tests/it/world/jobs.rs`)
// wake the job and return when it's idle. They send `POST /pontoon/v1/debug/jobs/NAME/run` to the
// daemon's socket, which lists the node's jobs if the name is unknown. To add a job, give its loop
// a `PeriodicJob` (`crates/common/supervisor/src/periodic.rs`).

use serde_json::Value;

use super::{World, wait_until};

impl World {
    /// Runs one of a node's jobs now, and waits until it's idle.
    #[track_caller]
    pub(crate) fn run_job(&self, at: &str, job: &str) {
        wait_until(&format!("{job} has run on {at}"), || self.request_job(at, job, "run"));
    }

    /// Runs one of the leader's jobs now, and waits until it's idle.
    #[track_caller]
    pub(crate) fn run_leader_job(&self, job: &str) {
        wait_until(&format!("{job} has run on the leader"), || {
            self.names.iter().find_map(|at| self.request_job(at, job, "run"))
        });
    }

    /// Makes a job panic. Unlike other panics, this doesn't fail the test.
    #[track_caller]
    pub(crate) fn panic_job(&self, at: &str, job: &str) {
        wait_until(&format!("{job} has panicked on {at}"), || self.request_job(at, job, "panic"));
    }

    fn request_job(&self, at: &str, job: &str, action: &str) -> Option<()> {
        let path = format!("/pontoon/v1/debug/jobs/{job}/{action}");
        let (code, _) = self.api_request(at, "POST", &path, &Value::Null).ok()?;
        (code == 200).then_some(())
    }
}
