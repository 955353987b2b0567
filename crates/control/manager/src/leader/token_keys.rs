//! Creates the key that signs service accounts' tokens, and removes former keys when all their
//! tokens have expired. Signs the tokens in Secrets.

use std::time::Duration;

use jiff::Timestamp;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cache::Key;
use pontoon_controllers::PlanAction;
use pontoon_model::status::Status;
use pontoon_tokens::{Claims, ISSUER, KubernetesClaims, ObjectClaim};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::context::Leader;

/// The pause between attempts to create the first key.
const CREATION_INTERVAL: Duration = Duration::from_secs(1);
/// How often former keys are checked.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Runs until `stop` is cancelled.
pub(super) async fn run(mut leader: Leader, stop: CancellationToken) {
    let keep = async {
        loop {
            let keys = leader.token_keys.borrow_and_update().clone();
            let now = Timestamp::now().as_second();
            let result = match &keys {
                Some(keys) => {
                    leader.view.set_token_key(keys.current_id());
                    // Only a rotation leaves former keys.
                    match keys.stored().last_rotation() {
                        Some(_) => {
                            let time = pontoon_clock::expiry_time().as_second();
                            leader.records.drop_expired_token_keys(time).await
                        }
                        None => Ok(()),
                    }
                }
                None => leader.records.create_token_keys(now).await,
            };
            if let Err(error) = result {
                tracing::warn!(
                    error = error.message,
                    "cannot update the keys of service accounts' tokens"
                );
            }
            let interval = if keys.is_some() { EXPIRY_INTERVAL } else { CREATION_INTERVAL };
            // The sender is gone when the manager stops.
            if let Ok(Err(_)) = tokio::time::timeout(interval, leader.token_keys.changed()).await {
                return;
            }
        }
    };
    tokio::select! {
        () = keep => {}
        () = stop.cancelled() => {}
    }
}

/// Executes a [`PlanAction::IssueToken`]. The token is valid for as long as its Secret exists.
pub(super) async fn issue_in_secret(
    leader: &Leader,
    action: &PlanAction,
    options: &WriteOptions,
) -> Result<(), Status> {
    let PlanAction::IssueToken { key, uid, account, account_uid, patch } = action else {
        return Ok(());
    };
    let keys = leader.token_keys.borrow().clone();
    let keys = keys
        .ok_or_else(|| Status::service_unavailable("the key that signs tokens is not known yet"))?;
    let object = |key: &Key, uid: &str| ObjectClaim { name: key.name.clone(), uid: uid.to_owned() };
    let kubernetes = KubernetesClaims {
        namespace: key.namespace().to_owned(),
        secret: Some(object(key, uid)),
        service_account: object(account, account_uid),
        ..KubernetesClaims::default()
    };
    let (now, lifetime) = (Timestamp::now().as_second(), None);
    let claims = Claims::new(kubernetes, vec![ISSUER.to_owned()], now, lifetime);
    let token = keys.issue(claims).map_err(|error| Status::internal(error.to_string()))?;
    let mut patch = patch.clone();
    patch["stringData"]["token"] = Value::String(token);
    let (namespace, patch) = (key.namespace.as_deref(), Patch::Merge(patch));
    let objects = &leader.objects;
    let patched = objects
        .patch(key.resource, namespace, &key.name, &patch, WrittenPart::None, options)
        .await?;
    leader.view.apply_written(patched);
    Ok(())
}
