//! Fills in the Secrets of the type `kubernetes.io/service-account-token`: a token that does not
//! expire, for programs outside of the cluster. Programs in pods have their own tokens.

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::names::{
    ANNOTATION_ACCOUNT_NAME, ANNOTATION_ACCOUNT_UID, ANNOTATION_TOKEN_KEY, SECRET_TYPE_TOKEN,
};
use pontoon_model::resource;
use serde_json::json;

use crate::plan::{Absent, PatchedPart, Plan, PlanAction};

/// The changed Secret, or those of the changed service account.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::SECRETS) {
        let is_filled_in = change.new.as_ref().is_some_and(|entry| account_of(entry).is_some());
        return is_filled_in.then(|| change.key.clone()).into_iter().collect();
    }
    let secrets = cache.entries(resource::SECRETS, change.key.namespace.as_deref());
    let of_account = secrets.filter(|(_, entry)| account_of(entry) == Some(&change.key.name));
    of_account.map(|(key, _)| key.clone()).collect()
}

/// The name of the service account whose token the Secret is to have; `None` for other Secrets.
fn account_of(secret: &CachedObject) -> Option<&String> {
    let name = secret.meta().annotations.get(ANNOTATION_ACCOUNT_NAME)?;
    (secret.object.field("type") == SECRET_TYPE_TOKEN).then_some(name)
}

/// Sets the data, and replaces a token of a former key. Deletes the Secret of a deleted account.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let (Some(root_ca), Some(token_key)) = (&cache.settings.root_ca, &cache.settings.token_key)
    else {
        return plan;
    };
    let Some(entry) = cache.entry(key).filter(|entry| !entry.meta().is_terminating()) else {
        return plan;
    };
    let Some(account_name) = account_of(entry) else { return plan };
    let account_key = Key::new(resource::SERVICE_ACCOUNTS, key.namespace.as_deref(), account_name);
    let annotation = |name: &str| entry.meta().annotations.get(name).filter(|s| !s.is_empty());
    let known_uid = annotation(ANNOTATION_ACCOUNT_UID);
    let account = cache.entry(&account_key);
    let account = account.filter(|a| known_uid.is_none_or(|uid| *uid == a.meta().uid));
    let Some(account) = account else {
        // A Secret that has never had an account may have been created before it.
        if let Some(uid) = known_uid {
            plan.push(PlanAction::Delete {
                key: key.clone(),
                uid: entry.meta().uid.clone(),
                grace_seconds: None,
                propagation: None,
                only_if_absent: vec![Absent { key: account_key, uid: Some(uid.clone()) }],
            });
        }
        return plan;
    };
    let Ok(secret) = entry.object.typed::<Secret>() else { return plan };
    if secret.immutable == Some(true) {
        return plan;
    }
    let data = secret.data.unwrap_or_default();
    let has = |name: &str, text: &str| {
        data.get(name).is_some_and(|ByteString(bytes)| bytes == text.as_bytes())
    };
    let has_token = data.contains_key("token")
        && known_uid.is_some()
        && annotation(ANNOTATION_TOKEN_KEY) == Some(token_key);
    if has_token && has("ca.crt", root_ca) && has("namespace", key.namespace()) {
        return plan;
    }
    let account_uid = account.meta().uid.clone();
    let patch = json!({
        "metadata": {
            "resourceVersion": entry.meta().resource_version.to_string(),
            "annotations": {ANNOTATION_ACCOUNT_UID: account_uid, ANNOTATION_TOKEN_KEY: token_key},
        },
        "stringData": {"ca.crt": root_ca, "namespace": key.namespace()},
    });
    let key = key.clone();
    plan.push(if has_token {
        PlanAction::Patch { key, sub: PatchedPart::Whole, patch }
    } else {
        let uid = entry.meta().uid.clone();
        PlanAction::IssueToken { key, uid, account: account_key, account_uid, patch }
    });
    plan
}
