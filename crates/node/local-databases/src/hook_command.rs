//! The commands that backups and restores run in containers. Dropping a future kills its command.

use std::time::Duration;

use pontoon_container::ExecSession;
use pontoon_restic::{Client, Reason};
use tokio::io::{AsyncRead, AsyncReadExt};

/// How much of the end of a failed command's output is reported.
const OUTPUT_BYTES_MAX: usize = 500;
/// How long output is awaited after the exit. A program that the command has left behind may hold
/// the pipes open forever.
const OUTPUT_WAIT: Duration = Duration::from_secs(1);

/// Passes its arguments to a shell with `pipefail`, which the dash of Debian 12 lacks.
const WITH_PIPEFAIL: &str = r#"
if (set -o pipefail) 2>/dev/null; then exec /bin/sh -o pipefail "$@"; fi
if command -v bash >/dev/null; then exec bash -o pipefail "$@"; fi
echo "no shell of this image notices a failure in a pipe; do without the pipe, or add bash" >&2
exit 126"#;

/// The arguments for a JSON array, or for a script that ends at its first failure.
#[must_use]
pub fn argv(command: &str) -> Vec<String> {
    argv_with("-ec", command)
}

/// Like [`argv`], with these options for the shell. A pipe fails if any of its commands does.
#[must_use]
pub fn argv_with(options: &str, command: &str) -> Vec<String> {
    // Anything but a JSON array is for the shell, also `[ -f x ] && …`.
    serde_json::from_str(command).unwrap_or_else(|_| {
        let shell: &[&str] =
            if has_pipe(command) { &["/bin/sh", "-c", WITH_PIPEFAIL, "sh"] } else { &["/bin/sh"] };
        [shell, &[options, command]].concat().into_iter().map(str::to_owned).collect()
    })
}

/// Whether these arguments of [`argv_with`] run a script with a pipe.
#[must_use]
pub fn checks_pipes(argv: &[String]) -> bool {
    argv.iter().any(|argument| argument == WITH_PIPEFAIL)
}

/// A bar in quotes counts, too: it may be in a substitution.
fn has_pipe(command: &str) -> bool {
    command.replace("||", "").contains('|')
}

/// Why a command has not succeeded.
#[derive(Debug)]
pub struct Failed {
    pub ending: Ending,
    /// Such as `exited with code 1: no such table`.
    pub what: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Exited(i32),
    BrokeOff,
    TimedOut,
}

/// Waits for a command, and reads the output that the caller has left in the session.
///
/// # Errors
/// What has become of the command, such as `exited with code 1: no such table`.
pub async fn finish(session: ExecSession) -> Result<(), String> {
    finish_within(session, Duration::MAX).await.map_err(|failed| failed.what)
}

/// Like [`finish`], but kills the command at a time limit.
///
/// # Errors
/// What has become of the command.
pub async fn finish_within(session: ExecSession, limit: Duration) -> Result<(), Failed> {
    let ExecSession { stdout, stderr, exit, .. } = session;
    let (mut output, mut errors) = (Vec::new(), Vec::new());
    let running = async {
        let reading = async { tokio::join!(tail(stdout, &mut output), tail(stderr, &mut errors)) };
        let (mut reading, mut exit) = (Box::pin(reading), Box::pin(exit.wait()));
        tokio::select! {
            _ = &mut reading => exit.await,
            ended = &mut exit => {
                drop(tokio::time::timeout(OUTPUT_WAIT, reading).await);
                ended
            }
        }
    };

    let (ending, what) = match tokio::time::timeout(limit, running).await {
        Ok(Ok(exit)) if exit.code == 0 => return Ok(()),
        Ok(Ok(exit)) => (Ending::Exited(exit.code), format!("exited with code {}", exit.code)),
        Ok(Err(error)) => (Ending::BrokeOff, format!("broke off: {error}")),
        Err(_) => (Ending::TimedOut, format!("did not end within {} s", limit.as_secs())),
    };
    let text = String::from_utf8_lossy(if errors.is_empty() { &output } else { &errors });
    let words: Vec<&str> = text.split_whitespace().collect();
    let colon = if words.is_empty() { "" } else { ": " };
    Err(Failed { ending, what: format!("{what}{colon}{}", words.join(" ")) })
}

/// Gives a file of a snapshot to a command as its input, and waits for the command.
///
/// # Errors
/// What has become of the command, unless it has got the whole file and succeeded.
pub async fn load(
    mut session: ExecSession,
    client: &Client,
    snapshot: &str,
    path: &str,
) -> Result<(), String> {
    let mut input = session.stdin.take().ok_or("has no input")?;
    let feeding = async move {
        match client.dump(snapshot, path, &mut input).await {
            Ok(_) => Ok(true),
            // The command has closed its input, and its own error says why.
            Err(error) if error.reason == Reason::Local => Ok(false),
            Err(error) => Err(format!("did not get the whole dump: {error}")),
        }
    };

    let (has_read_all, ()) = tokio::try_join!(feeding, finish(session))?;
    if has_read_all { Ok(()) } else { Err("ended before it had read the whole dump".to_owned()) }
}

/// Reads a stream to its end, and keeps the last bytes.
async fn tail(stream: Option<impl AsyncRead + Unpin>, kept: &mut Vec<u8>) {
    let Some(mut stream) = stream else { return };
    let mut buffer = vec![0; 16 << 10];
    while let Ok(count @ 1..) = stream.read(&mut buffer).await {
        kept.extend_from_slice(&buffer[..count]);
        kept.drain(..kept.len().saturating_sub(OUTPUT_BYTES_MAX));
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_script_fails_if_any_part_fails() {
        for (script, code) in [
            ("echo rows | cat", 0),
            ("(exit 3) | cat", 3),
            ("(exit 3); true", 3),
            ("false || true", 0),
            (r#"["sh", "-c", "false | cat"]"#, 0),
        ] {
            let argv = argv(script);
            let output = Command::new(&argv[0]).args(&argv[1..]).output().unwrap();
            assert_eq!(output.status.code(), Some(code), "{script}");
        }
    }

    #[tokio::test]
    async fn only_the_end_of_the_output_is_kept() {
        let (output, mut kept) = ([vec![b'a'; 100_000], b"end".to_vec()].concat(), Vec::new());
        tail(Some(&output[..]), &mut kept).await;
        assert_eq!((kept.len(), kept.ends_with(b"end")), (OUTPUT_BYTES_MAX, true));
    }
}
