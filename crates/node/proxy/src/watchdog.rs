//! Kills a proxy that hangs. Its clients lose their connections, so a proxy that is only slow, as
//! on an overloaded node, gets more time.

use std::pin::pin;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;

/// How often a silent proxy is looked at. The looks are counted, and not the time, which also
/// passes while the daemon itself is stopped.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// The most looks that find it stopped or asleep, and the most in all.
const IDLE_LOOKS_MAX: u32 = 10;
const LOOKS_MAX: u32 = 120;

/// Waits for a proxy's answer. Fails with `TimedOut` after it has killed the proxy.
pub(crate) async fn wait<T>(pid: Option<Pid>, answer: impl Future<Output = T>) -> io::Result<T> {
    let (mut answer, mut looks, mut idle_looks) = (pin!(answer), 0, 0);
    while looks < LOOKS_MAX && idle_looks < IDLE_LOOKS_MAX {
        if let Ok(answer) = timeout(LOOK_INTERVAL, &mut answer).await {
            return Ok(answer);
        }
        looks += 1;
        idle_looks += u32::from(pid.is_some_and(|pid| !is_busy(pid)));
    }

    if let Some(pid) = pid {
        kill_process(pid, Signal::KILL)?;
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "it does not answer, and was killed"))
}

/// Whether a thread of the process runs, or waits for a core or for the disk.
fn is_busy(pid: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()));
    threads.into_iter().flatten().flatten().any(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['R', 'D']))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;
    use std::task::Poll;

    use super::*;

    #[tokio::test]
    async fn only_a_process_that_does_nothing_is_killed_early() {
        for (script, is_killed) in [("exec sleep 100", true), ("while :; do :; done", false)] {
            let mut child = Command::new("sh").args(["-c", script]).spawn().unwrap();
            // Each look polls it twice.
            let (mut polls, looks) =
                (0, if is_killed { LOOKS_MAX - 1 } else { 2 * IDLE_LOOKS_MAX });
            let answer = std::future::poll_fn(|_| {
                polls += 1;
                if polls > 2 * looks { Poll::Ready(()) } else { Poll::Pending }
            });
            let result = wait(Some(Pid::from_child(&child)), answer).await;
            kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
            let signal = if is_killed { Signal::KILL } else { Signal::TERM };
            assert_eq!(child.wait().unwrap().signal(), Some(signal.as_raw()));
            assert_eq!(result.is_err(), is_killed);
        }
    }
}
