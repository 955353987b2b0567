//! Keeps a command from starting while an earlier run of it is still being killed.
//!
//! A process in uninterruptible sleep outlives SIGKILL. Without this rule, a health check on a
//! stalled disk would add a process at every interval.

use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::OwnedFd;

use tokio::sync::watch;

use crate::exec::ExecOutput;

/// The cancelled commands of a sandbox that still have processes.
#[derive(Debug, Default)]
pub(super) struct CancelledCommands {
    keys: watch::Sender<Vec<CommandKey>>,
    hasher: RandomState,
}

/// The hash of a container's id and a command's arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CommandKey(u64);

impl CancelledCommands {
    /// Waits until no cancelled run of this command has a process.
    pub(super) async fn wait_for(&self, container: &str, argv: &[String]) -> CommandKey {
        let key = CommandKey(self.hasher.hash_one((container, argv)));
        // This can't fail, because `self` has the sender.
        drop(self.keys.subscribe().wait_for(|keys| !keys.contains(&key)).await);
        key
    }

    /// `stderr` is a duplicate of the reading end of the command's standard error.
    pub(super) fn guard(&self, key: CommandKey, stderr: OwnedFd) -> CancellationGuard {
        CancellationGuard { keys: self.keys.clone(), key, stderr: Some(stderr) }
    }
}

/// When this is dropped, its command counts as cancelled until the supervisor closes standard error.
#[derive(Debug)]
pub(crate) struct CancellationGuard {
    keys: watch::Sender<Vec<CommandKey>>,
    key: CommandKey,
    stderr: Option<OwnedFd>,
}

impl CancellationGuard {
    /// The command has exited by itself.
    pub(crate) fn disarm(mut self) {
        self.stderr = None;
    }
}

impl Drop for CancellationGuard {
    fn drop(&mut self) {
        let Some(stderr) = self.stderr.take() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let keys = self.keys.clone();
        let key = self.key;
        keys.send_modify(|keys| keys.push(key));
        runtime.spawn(async move {
            if let Ok(mut stderr) = ExecOutput::new(stderr) {
                drop(tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await);
            }
            keys.send_modify(|keys| {
                if let Some(index) = keys.iter().position(|other| *other == key) {
                    keys.swap_remove(index);
                }
            });
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn is_ready(future: impl Future) -> bool {
        pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test]
    async fn a_check_waits_for_the_processes_of_its_cancelled_run() {
        let commands = CancelledCommands::default();
        let check = ["check".to_owned()];
        let key = commands.wait_for("db", &check).await;
        let (reader, writer) = rustix::pipe::pipe().unwrap();

        commands.guard(key, reader.try_clone().unwrap()).disarm();
        let guard = commands.guard(key, reader);
        assert!(is_ready(commands.wait_for("db", &check)));

        drop(guard);
        tokio::task::yield_now().await;
        assert!(!is_ready(commands.wait_for("db", &check)));
        assert!(is_ready(commands.wait_for("web", &check)));
        assert!(is_ready(commands.wait_for("db", &["other".to_owned()])));

        drop(writer);
        commands.wait_for("db", &check).await;
    }
}
