//! Runs a probe's or hook's command to its end, and collects the beginning of its output.

use std::pin::pin;
use std::time::Duration;

use pontoon_container::{ExecSession, Result};
use tokio::io::{AsyncRead, AsyncReadExt, copy, sink};
use tokio::time::timeout;

use crate::runtime::ExecResult;

/// How much of each stream is kept.
const MAX_OUTPUT_BYTES: u64 = 10 * 1024;
/// The command's own output is in the pipes when it exits, so this only covers reading it.
const OUTPUT_WAIT: Duration = Duration::from_millis(100);

/// Waits for the command, but not for the background processes that it leaves. Dropping the future
/// kills them all.
pub(crate) async fn collect(session: ExecSession) -> Result<ExecResult> {
    let ExecSession { mut stdout, mut stderr, exit, .. } = session;
    let mut output = Vec::new();
    let mut errors = Vec::new();
    let (exit, has_ended) = {
        // The output is read while waiting: a full pipe would block the command.
        let mut reading = pin!(async {
            tokio::join!(
                read_into(stdout.as_mut(), &mut output),
                read_into(stderr.as_mut(), &mut errors)
            )
        });
        let mut exit = pin!(exit.wait());
        tokio::select! {
            _ = &mut reading => (exit.await, true),
            exit = &mut exit => (exit, timeout(OUTPUT_WAIT, reading).await.is_ok()),
        }
    };
    if !has_ended {
        // A closed pipe would kill a background process at its next write.
        tokio::spawn(async { tokio::join!(read_beginning(stdout), read_beginning(stderr)) });
    }

    output.append(&mut errors);
    Ok(ExecResult { code: exit?.code, output: String::from_utf8_lossy(&output).into_owned() })
}

/// The beginning of a stream as text; the rest is discarded.
pub(crate) async fn read_beginning(stream: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    read_into(stream, &mut bytes).await;
    String::from_utf8_lossy(&bytes).into_owned()
}

/// After a read error, `bytes` has what was read so far.
async fn read_into(stream: Option<impl AsyncRead + Unpin>, bytes: &mut Vec<u8>) {
    let Some(mut stream) = stream else { return };
    if (&mut stream).take(MAX_OUTPUT_BYTES).read_to_end(bytes).await.is_ok() {
        drop(copy(&mut stream, &mut sink()).await);
    }
}
