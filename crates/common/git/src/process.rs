//! The process that serves one request. It reads JSON, and prints JSON.

use std::io::{self, Write};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::checkout::BYTES_MAX;
use crate::{Failure, GitCommit, GitRequest, remote};

const ARGUMENT: &str = "--git-for-stack";
/// It counts the address space that the allocator reserves, too.
const MEMORY_BYTES_MAX: u64 = 4 << 30;
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
const FETCH_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const ERROR_CHARS_MAX: usize = 1000;

/// Serves a request. Dropping the future ends the process.
///
/// # Errors
/// A sentence for the user.
pub async fn run(request: &GitRequest) -> Result<GitCommit, String> {
    let exchange = async {
        let mut command = Command::new("/proc/self/exe");
        command.arg0("pontoon").arg(ARGUMENT).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn()?;
        if let Some(mut input) = child.stdin.take() {
            input.write_all(&serde_json::to_vec(request)?).await?;
        }
        child.wait_with_output().await
    };

    let output = exchange.await.map_err(|error| format!("start a process for Git: {error}"))?;
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let (status, limit) = (output.status, BYTES_MAX >> 30);
        Err(format!("Git has ended ({status}); a commit can have up to {limit} GiB"))
    })
}

/// Serves a request and exits, if this process was started by [`run`].
pub fn run_if_git() {
    if std::env::args_os().nth(1).is_none_or(|argument| argument != ARGUMENT) {
        return;
    }
    finish(serve().map_err(|error| describe(&*error)));
}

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
        finish(Err(format!("the server has not answered completely in {} s", timeout.as_secs())));
    });

    drop(pontoon_dial::tls::provider().as_ref().clone().install_default());
    remote::read(&request)
}

fn finish(result: Result<GitCommit, String>) -> ! {
    let mut output = io::stdout().lock();
    drop(serde_json::to_writer(&mut output, &result));
    drop(output.flush());
    std::process::exit(0)
}

/// An error with its causes, in one line.
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let causes =
        std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string);
    let mut text = String::new();
    for cause in causes {
        if let Some(status) = cause.strip_prefix("Received HTTP status ") {
            return format!("the server answers {status:.3}; check the URL and the credentials");
        }
        if !text.contains(&cause) {
            text = if text.is_empty() { cause } else { format!("{text}: {cause}") };
        }
    }
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(ERROR_CHARS_MAX).collect()
}
