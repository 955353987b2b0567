//! Access control (ACLs) of Consul's API: a cluster-wide setting.

use std::time::Duration;

use http::Method;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_dialect::DialectContext;
use pontoon_http::Body;
use pontoon_store::Store;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::acl::{self, DefaultPolicy, Secret, read_default_policy};

/// The path in the admin API that changes the setting.
pub(super) const PATH: &str = "/pontoon/v1/acl";
/// The path at which managers return the default policy, and the timeout of the request.
pub(super) const POLICY_PATH: &str = "/v1/consul-access";
const POLICY_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of the request that enables or disables ACLs.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AclChange {
    /// `None` disables ACLs.
    default_policy: Option<DefaultPolicy>,
    /// The secret of the initial management token.
    initial_management: Option<Secret>,
}

/// Enables or disables access control.
pub(super) async fn change(store: &Store, body: Body) -> Result<Value, RpcError> {
    let AclChange { default_policy, initial_management } = read_json(body).await?;
    let changed = match default_policy {
        Some(policy) => acl::enable(store, policy, initial_management.as_ref()).await,
        None => acl::disable(store).await,
    };
    changed.map_err(|error| {
        RpcError::bad_request(format!("change access control of Consul's API: {error}"))
    })?;
    Ok(json!({ "defaultPolicy": default_policy }))
}

/// The default policy; `None` while access control is disabled or the store cannot be read.
pub(super) async fn stored_default_policy(store: &Store) -> Option<DefaultPolicy> {
    read_default_policy(store).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the default policy of Consul's ACLs");
        None
    })
}

/// Like [`stored_default_policy`], but workers ask a manager. Fails if none responds.
pub(super) async fn default_policy(
    context: &DialectContext,
) -> Result<Option<DefaultPolicy>, RpcError> {
    if let Some(manager) = &context.manager {
        return Ok(stored_default_policy(&manager.store).await);
    }
    let request = context.client.call(Method::GET, POLICY_PATH, &());
    let response = tokio::time::timeout(POLICY_TIMEOUT, request).await;
    response.map_err(|_| RpcError::unavailable("no manager responds"))?
}
