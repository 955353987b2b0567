//! The process that serves one request. It reads JSON, and prints JSON.

use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, Signal, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::checkout::BYTES_MAX;
use crate::error::GitError;
use crate::transport::Forge;
use crate::{Failure, GitCommit, GitRequest, remote};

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
        let mut child = command.spawn()?;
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

/// Serves a request and exits, if this process was started by [`run`].
pub fn run_if_git() {
    if std::env::args_os().nth(1).is_none_or(|argument| argument != ARGUMENT) {
        return;
    }
    finish(serve());
}

fn serve() -> Result<GitCommit, GitError> {
    let (request, forge) = prepare().map_err(|error| GitError::of(&*error))?;
    let commit = remote::read(&request, forge.clone());
    commit.map_err(|error| forge.take_failure().unwrap_or_else(|| GitError::of(&*error)))
}

/// Reads the request, and limits this process.
fn prepare() -> Result<(GitRequest, Forge), Failure> {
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
        finish(Err(GitError::passing(message)));
    });

    drop(pontoon_dial::tls::provider().as_ref().clone().install_default());
    let forge = Forge::new(&request.ca)?;
    Ok((request, forge))
}

fn finish(result: Result<GitCommit, GitError>) -> ! {
    let mut output = io::stdout().lock();
    drop(serde_json::to_writer(&mut output, &result));
    drop(output.flush());
    std::process::exit(0)
}
