//! Asks the daemon whether it would make a change.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cli::Confirm;
use crate::client::{DaemonClient, is_not_found};

/// Runs the checks at `path`. A daemon of 0.6.0 has no such request, and only checks when it makes
/// the change. The result is then `None`, or an error in a dry run.
pub(super) async fn check<T: Serialize + DeserializeOwned>(
    client: &DaemonClient,
    path: &str,
    confirm: Confirm,
) -> anyhow::Result<Option<T>> {
    match client.get_as::<T>(path).await {
        Ok(checked) => Ok(Some(checked.known)),
        Err(error) if is_not_found(&error) && !confirm.dry_run => Ok(None),
        Err(error) => Err(client.explain_old_manager(error).await),
    }
}
