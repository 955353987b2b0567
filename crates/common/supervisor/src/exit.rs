//! Ends the process when a task that can't be recreated panics.
//!
//! Such a task owns something that others depend on, such as a listener or a channel. Without it
//! the daemon would look healthy and do nothing. Exiting is as safe as being killed: pods keep
//! running, and systemd starts a new daemon. A file tells that daemon about the panic, so it can
//! report the problem.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;

use crate::panics;

/// The name of all essential tasks. The panic's location tells them apart.
const TASK: &str = "daemon";
const PANIC_FILE: &str = "last-panic";
/// How long a daemon stays up if the previous daemon also exited with a panic. In a crash loop,
/// this leaves time to send an alert, and to delete the object that triggers the bug.
const CRASH_LOOP_UPTIME: Duration = Duration::from_mins(2);

static EXIT: OnceLock<Exit> = OnceLock::new();

struct Exit {
    panic_file: PathBuf,
    not_before: Instant,
}

pub(crate) fn enable(run_dir: &Path) {
    EXIT.get_or_init(|| Exit::load(run_dir, Instant::now()));
}

/// Runs a task that can't be recreated. If it panics, the process exits with 1. Before
/// [`install`](crate::install), as in unit tests, only the task ends.
pub fn essential<'a>(work: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, ()> {
    exit_on_panic(Box::pin(work))
}

fn exit_on_panic(work: BoxFuture<'_, ()>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        if panics::catch(TASK, work).await.is_err()
            && let Some(exit) = EXIT.get()
        {
            // Detached, so that the delay doesn't hold up a normal shutdown.
            tokio::spawn(exit.run());
        }
    })
}

impl Exit {
    fn load(run_dir: &Path, now: Instant) -> Self {
        let panic_file = run_dir.join(PANIC_FILE);
        let Ok(location) = fs::read_to_string(&panic_file) else {
            return Self { panic_file, not_before: now };
        };

        tracing::warn!(location, "the previous daemon exited because of a panic");
        panics::record(TASK, location);
        fs::remove_file(&panic_file).ok();
        Self { panic_file, not_before: now + CRASH_LOOP_UPTIME }
    }

    async fn run(&self) {
        let delay = self.not_before.saturating_duration_since(Instant::now());
        tracing::error!(?delay, "an essential task panicked; the daemon will exit");
        tokio::time::sleep(delay).await;

        let location = panics::last_location(TASK).unwrap_or_else(|| "an unknown line".to_owned());
        if let Err(error) = fs::write(&self.panic_file, location) {
            tracing::warn!(%error, "cannot record the panic for the next daemon");
        }
        std::process::exit(1);
    }
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::process::Command;

    use super::*;

    #[tokio::test]
    async fn the_process_exits_and_the_next_one_reports_it() {
        const CHILD: &str = "PONTOON_TEST_PANIC_DIR";
        if let Some(dir) = env::var_os(CHILD) {
            crate::install(Path::new(&dir));
            essential(async { panic!("a bug") }).await;
            return tokio::time::sleep(Duration::from_mins(1)).await;
        }

        let dir = tempfile::tempdir().unwrap();
        let mut child = Command::new(env::current_exe().unwrap());
        child.arg("the_process_exits_and_the_next_one_reports_it").env(CHILD, dir.path());
        assert_eq!(child.output().unwrap().status.code(), Some(1));

        let now = Instant::now();
        assert_eq!(Exit::load(dir.path(), now).not_before, now + CRASH_LOOP_UPTIME);
        assert!(panics::last_location(TASK).unwrap().contains("exit.rs"));
        assert_eq!(Exit::load(dir.path(), now).not_before, now, "it's only reported once");
    }
}
