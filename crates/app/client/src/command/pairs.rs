//! Reads the pairs of databases with a standby, for the commands that affect one of their servers.

use pontoon_http::percent::encode;
use pontoon_model::postgres_pair::PostgresPair;
use serde::Deserialize;

use crate::client::{DaemonClient, is_not_found, is_refusal};

/// Those of a namespace, or all. None if the manager is older, or the user may not see them.
pub(super) async fn list(
    client: &DaemonClient,
    namespace: Option<&str>,
) -> anyhow::Result<Vec<PostgresPair>> {
    let scope = namespace.map(|name| format!("namespaces/{}/", encode(name))).unwrap_or_default();
    match client.get(&format!("/apis/pontoon.io/v1/{scope}postgrespairs")).await {
        Err(error) if is_not_found(&error) || is_refusal(&error) => Ok(Vec::new()),
        list => {
            let items = Option::<Vec<PostgresPair>>::deserialize(&list?["items"])?;
            Ok(items.unwrap_or_default())
        }
    }
}
