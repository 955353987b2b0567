//! Encrypts all Secrets again after a change of the key.

use tokio_util::sync::CancellationToken;

use super::context::Leader;

/// Runs until `stop` is cancelled. The next leader continues.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    stop.run_until_cancelled(leader.objects.key_rotation().keep_secrets_encrypted()).await;
}
