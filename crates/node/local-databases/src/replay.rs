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
    let spec = ExecSpec { user: Some(user), ..script(&["replay", WAL_MOUNT, time]) };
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
