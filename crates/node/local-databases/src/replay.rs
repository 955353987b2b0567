//! Replays PostgreSQL's WAL in an idle verification container.

use pontoon_agent::aside::VerificationContainer;
use pontoon_container::{ExecSession, ExecSpec, User};
use pontoon_data_wire::wal_archive::{BASE_PATH, RecoveryPoint};
use pontoon_database_engines::scripts::replay_command;
use pontoon_restic::Client;
use tokio::io::AsyncReadExt;

use crate::hook_command;

/// Where the container finds the WAL.
pub const WAL_MOUNT: &str = "/pontoon-wal";
/// The most output that is read from a step of the script.
const OUTPUT_BYTES_MAX: u64 = 256;
const BUFFER_BYTES_MIN: u64 = 16 << 20;
/// Each dropped or truncated table makes a replay search all of its buffers.
const BUFFER_BYTES_MAX: u64 = 2 << 30;
/// PostgreSQL's default. Nobody waits for a test, and it must not displace the apps' page cache.
const TEST_BUFFER_BYTES_MAX: u64 = 128 << 20;

/// The size of a replay's shared buffers in a container with so much memory. Without room for
/// the pages that it changes, a replay writes one page and reads another for most records.
#[must_use]
pub fn buffer_bytes(point: &RecoveryPoint, memory: u64, is_test: bool) -> u64 {
    let wal_bytes = point.to.0.saturating_sub(point.from.0);
    let most = if is_test { TEST_BUFFER_BYTES_MAX } else { BUFFER_BYTES_MAX };
    point.bytes.saturating_add(wal_bytes).min(memory / 4).clamp(BUFFER_BYTES_MIN, most)
}

/// Unpacks the base backup in `snapshot`, and replays the WAL at [`WAL_MOUNT`]. Returns `target`, or
/// the position at which the WAL ended.
///
/// # Errors
/// What has become of the step that failed.
pub async fn replay(
    container: &VerificationContainer,
    client: &Client,
    snapshot: &str,
    point: &RecoveryPoint,
    buffer_bytes: u64,
) -> Result<String, String> {
    let spec = ExecSpec { stdin: true, ..script(&["unpack"]) };
    let mut session = container.exec_with(spec).await.map_err(|error| error.to_string())?;
    let output = output_of(&mut session);
    let unpacked = hook_command::load(session, client, snapshot, BASE_PATH).await;
    unpacked.map_err(|why| format!("the command that unpacks the base backup {why}"))?;
    let user = parse_owner(&output.await).ok_or("the base backup has no owner")?;

    // PostgreSQL doesn't know the time zone Z before it has started.
    let time = point.time.strftime("%Y-%m-%d %H:%M:%S%.6f+00").to_string();
    let time = if point.is_latest { "" } else { time.as_str() };
    let env = vec![("BUFFERS_MB".to_owned(), (buffer_bytes >> 20).to_string())];
    let spec = ExecSpec { user: Some(user), env, ..script(&["replay", WAL_MOUNT, time]) };
    let mut session = container.exec_with(spec).await.map_err(|error| error.to_string())?;
    let output = output_of(&mut session);
    hook_command::finish(session).await.map_err(|why| format!("the WAL replay {why}"))?;
    Ok(output.await)
}

fn script(arguments: &[&str]) -> ExecSpec {
    ExecSpec { argv: replay_command(arguments), ..ExecSpec::default() }
}

/// Takes a command's output, which is short enough to be read after its exit.
fn output_of(session: &mut ExecSession) -> impl Future<Output = String> + use<> {
    let stdout = session.stdout.take();
    async move {
        let mut text = String::new();
        if let Some(stdout) = stdout {
            drop(stdout.take(OUTPUT_BYTES_MAX).read_to_string(&mut text).await);
        }
        text.trim().to_owned()
    }
}

fn parse_owner(text: &str) -> Option<User> {
    let (uid, gid) = text.split_once(':')?;
    Some(User::Ids { uid: uid.parse().ok()?, gid: gid.parse().ok()?, groups: Vec::new() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_replay_takes_at_most_a_quarter_of_its_memory() {
        for (data, memory, is_test, expected) in [
            (700_u64, 8000_u64, false, 800),
            (700, 1000, false, 250),
            (700, 64, false, 16),
            (50_000, 64_000, false, 2048),
            (700, 8000, true, 128),
        ] {
            let point = json!({
                "time": "2026-01-31T03:00:20Z", "isLatest": true, "base": "", "bytes": data << 20,
                "claim": {"namespace": "default", "name": "data"}, "image": "", "mount": "",
                "chain": "", "from": 1 << 20, "to": 101 << 20,
            });
            let point: RecoveryPoint = serde_json::from_value(point).unwrap();
            assert_eq!(buffer_bytes(&point, memory << 20, is_test) >> 20, expected);
        }
    }
}
