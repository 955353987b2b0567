//! Registers the account at the configured CA, and tells the nodes its thumbprint.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_acme::{Account, Backoff, Config, new_account_key, register};
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_model::names::{
    ANNOTATION_ACME_THUMBPRINT, ANNOTATION_ACME_WILDCARDS, NAMESPACE_SYSTEM,
};
use pontoon_model::resource::NAMESPACES;
use pontoon_model::status::Status;
use serde_json::json;

use super::secrets::Slot;
use crate::leader::context::Leader;

/// Takes one step. Returns after which time to take the next one without a change.
pub(super) async fn reconcile(leader: &Leader) -> Result<Option<Duration>, Status> {
    let mut config_slot = Slot::of_system(&leader.view.read(), Config::NAME);
    let Some(config) = config_slot.state::<Config>() else {
        return publish(leader, None, false).await.map(|()| None);
    };
    let mut slot = Slot::of_system(&leader.view.read(), &config.account_name());
    let Some(account) = slot.state::<Account>() else {
        let key = new_account_key().map_err(|failure| Status::internal(failure.message))?;
        return slot.store(leader, &Account { key, ..Account::default() }).await.map(|()| None);
    };
    // The leader ends the trial, since the command that began it may have been interrupted.
    let is_registered = account.is_registered(&config);
    if config.trial.is_some() && (is_registered || account.failed(&config).is_some()) {
        let kept = match is_registered {
            true => Some(Config { trial: None, ..config }),
            false => config.last_accepted(),
        };
        match kept {
            Some(kept) => config_slot.store(leader, &kept).await?,
            None => config_slot.delete(leader).await?,
        }
        return Ok(None);
    }
    if is_registered {
        return publish(leader, Some(&account.thumbprint), config.dns.is_some())
            .await
            .map(|()| None);
    }
    let now = Timestamp::now();
    let failed = account.failed(&config).filter(|failed| failed.lasts(now));
    let pause = failed.map(|failed| failed.until.duration_since(now));
    if let Some(pause) = pause.and_then(|pause| Duration::try_from(pause).ok()) {
        return Ok(Some(pause));
    }
    let account = register(&config, &account).await.unwrap_or_else(|failure| {
        tracing::warn!(server = config.server, %failure, "the ACME account is not registered");
        let earlier = account.backoff.as_ref();
        let backoff = Backoff::after(earlier, &failure, &config, &[], Timestamp::now());
        Account { backoff: Some(backoff), ..account.clone() }
    });
    slot.store(leader, &account).await.map(|()| None)
}

/// With the thumbprint, every node can answer every HTTP-01 challenge. With DNS-01, previews ask
/// for wildcards.
async fn publish(leader: &Leader, thumbprint: Option<&str>, has_dns: bool) -> Result<(), Status> {
    let annotations = BTreeMap::from([
        (ANNOTATION_ACME_THUMBPRINT, thumbprint),
        (ANNOTATION_ACME_WILDCARDS, has_dns.then_some("true")),
    ]);
    let published = leader.view.read().setting_annotations().cloned().unwrap_or_default();
    if annotations.iter().all(|(name, value)| published.get(*name).map(String::as_str) == *value) {
        return Ok(());
    }

    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    let (objects, options) = (&leader.objects, WriteOptions::default());
    let patched =
        objects.patch(NAMESPACES, None, NAMESPACE_SYSTEM, &patch, WrittenPart::None, &options);
    leader.view.apply_written(patched.await?);
    Ok(())
}
