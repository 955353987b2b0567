//! The keys that encrypt Secrets, on managers.

use std::sync::Arc;

use http::{Method, Response, request};
use pontoon_admin_types::cluster::administration::CheckedChange;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_http::{Body, UrlQuery};
use pontoon_store::Read;

use crate::daemon::Daemon;

/// Handles a request. `path` has the segments after `encryption`. A change returns the keys.
pub(crate) async fn serve(
    daemon: &Arc<dyn Daemon>,
    parts: &request::Parts,
    path: &[&str],
    query: &UrlQuery,
) -> Result<Response<Body>, RpcError> {
    let member = daemon.member().await?;
    let delete_secrets = query.first("deleteSecrets").is_some_and(|v| v == "true");
    match (&parts.method, path) {
        (&Method::GET, []) => {}
        (&Method::POST, ["rotate"]) => {
            let key = member.encryption()?.rotate_key().await?;
            tracing::info!(key, "a new key encrypts Secrets");
        }
        (&Method::POST, ["disable"]) => {
            member.encryption()?.disable().await?;
            tracing::info!("Secrets are stored as plain text from now on");
        }
        (&Method::POST, ["keys", id, "check"]) => {
            let (key, secrets) = member.encryption()?.check_removal(id, delete_secrets).await?;
            let mut effect = format!("This deletes the key {key} from all managers.");
            if secrets > 0 {
                effect += &format!(" It also deletes the Secrets that use the key ({secrets}).");
            }
            return Ok(json(&CheckedChange { effect }));
        }
        (&Method::DELETE, ["keys", id]) => {
            let key = member.encryption()?.remove_key(id, delete_secrets).await?;
            tracing::info!(key, "removed a key for Secrets");
        }
        (method, _) => {
            let path = parts.uri.path();
            return Err(RpcError::not_found(format!("{method} {path}: no such request")));
        }
    }
    let read = match parts.method {
        Method::GET => Read::Local,
        _ => Read::Linearizable,
    };
    member.encryption()?.status(read).await.map(|status| json(&status))
}
