//! The process that serves one request. It reads JSON, and prints JSON.

use std::io::{self, Write};
use std::mem::ManuallyDrop;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use pontoon_egress::Reach;
use rustix::process::{Pid, Resource, Rlimit, Signal, getpid, kill_process_group, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::budget::BYTES_MAX;
use crate::error::GitError;
use crate::{Failure, GitCommit, GitRequest, fetch};

const ARGUMENT: &str = "--git-for-stack";
/// It counts the address space that the allocator reserves, too.
const MEMORY_BYTES_MAX: u64 = 4 << 30;
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
const FETCH_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Serves a request. Dropping the future ends the process.
///
/// # Errors
/// If the repository cannot be read.
pub async fn run(request: &GitRequest) -> Result<GitCommit, GitError> {
    let exchange = async {
        let mut command = Command::new("/proc/self/exe");
        command.arg0("pontoon").arg(ARGUMENT).kill_on_drop(true);
        command.envs([pontoon_egress::variable_for_child()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let may_start_ssh = !request.ssh_key.is_empty();
        if may_start_ssh {
            command.process_group(0);
        }

        let mut child = command.spawn()?;
        let leader = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let _group = leader.filter(|_| may_start_ssh).map(Group);
        if let Some(mut input) = child.stdin.take() {
            input.write_all(&serde_json::to_vec(request)?).await?;
        }
        child.wait_with_output().await
    };

    let output = exchange
        .await
        .map_err(|error| GitError::passing(format!("start a process for Git: {error}")))?;
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let (status, limit) = (output.status, BYTES_MAX >> 30);
        // A shutdown may reach this process before the daemon, and must not fail the commit.
        if [Signal::TERM, Signal::INT].iter().any(|stop| status.signal() == Some(stop.as_raw())) {
            return Err(GitError::passing(format!("Git was stopped ({status})")));
        }

        let message = format!("Git has ended ({status}); a commit can have up to {limit} GiB");
        Err(GitError::lasting(message))
    })
}

/// A group of processes, which end when this is dropped. A server could keep `ssh` running.
struct Group(Pid);

impl Drop for Group {
    fn drop(&mut self) {
        kill_process_group(self.0, Signal::KILL).ok();
    }
}

/// Serves a request and exits, if this process was started by [`run`].
pub fn run_if_git() {
    if std::env::args_os().nth(1).is_none_or(|argument| argument != ARGUMENT) {
        return;
    }
    answer(&serve().map_err(|error| GitError::of(&*error)));
    std::process::exit(0)
}

/// Reads the request, limits this process, and asks the server.
fn serve() -> Result<GitCommit, Failure> {
    let request: GitRequest = serde_json::from_reader(io::stdin().lock())?;
    for (resource, most) in [(Resource::Data, MEMORY_BYTES_MAX), (Resource::Fsize, BYTES_MAX)] {
        setrlimit(resource, Rlimit { current: Some(most), maximum: Some(most) })?;
    }
    // It would have the daemon's protection.
    std::fs::write("/proc/self/oom_score_adj", "1000")?;

    // The process keeps its own time, so that it ends even if the daemon was killed.
    let timeout = if request.wants_files { FETCH_TIMEOUT } else { LIST_TIMEOUT };
    std::thread::spawn(move || {
        std::thread::sleep(timeout);
        let message = format!("the server has not answered completely in {} s", timeout.as_secs());
        answer(&Err(GitError::passing(message)));
        drop(Group(getpid()));
        std::process::exit(0)
    });

    drop(pontoon_dial::tls::provider().as_ref().clone().install_default());
    fetch::read(&request, Reach::OtherMachines)
}

fn answer(result: &Result<GitCommit, GitError>) {
    // It stays locked, so that no second answer follows.
    let mut output = ManuallyDrop::new(io::stdout().lock());
    drop(serde_json::to_writer(&mut *output, result));
    drop(output.flush());
}
