//! Reports the writes of controllers that a webhook, a policy, a quota or validation refuses. A
//! retry cannot fix those, so without an event the object would wait without a word.

use jiff::Timestamp;
use pontoon_cache::Key;
use pontoon_controllers::{EventType, PlanAction, object_reference};
use pontoon_model::status::{InnerReason, Status};

use crate::events::EventDetails;
use crate::leader::context::Leader;

/// Records a warning on the reconciled object, if the action was a write and has been refused.
pub(super) fn report(
    leader: &Leader,
    controller: &'static str,
    key: &Key,
    action: &PlanAction,
    status: &Status,
) {
    let failure = is_refusal(status).then(|| action.describe_failure(&status.message));
    let Some((reason, message)) = failure.flatten() else { return };

    let regarding = object_reference(&leader.view.read(), key);
    let details = EventDetails {
        kind: EventType::Warning,
        reason: reason.into(),
        message,
        at: Timestamp::now(),
        component: controller,
        host: None,
    };
    leader.recorder.record_throttled(regarding, details);
}

/// Whether an error is neither a race with another writer, nor a sign that the store is busy.
fn is_refusal(status: &Status) -> bool {
    // A webhook chooses its code freely.
    let is_denied = status.inner_reason == Some(InnerReason::Denied);
    let is_passing = matches!(status.code, 404 | 409 | 410 | 429 | 503 | 504);
    is_denied || !(is_passing || status.is_namespace_terminating())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::Event;
    use pontoon_apiserver::{ListOptions, WatchOptions, WriteOptions};
    use pontoon_controllers::{PatchedPart, Plan};
    use pontoon_model::resource::{CONFIG_MAPS, EVENTS};
    use serde_json::json;

    use super::*;
    use crate::leader::controllers::execute;
    use crate::leader::hanging_webhook::HangingWebhook;

    #[test]
    fn races_and_outages_are_no_refusals() {
        for passing in [
            Status::stale(CONFIG_MAPS, "a"),
            Status::not_found(CONFIG_MAPS, "a"),
            Status::namespace_terminating(CONFIG_MAPS, "a", "b"),
            Status::service_unavailable("no leader"),
            Status::timeout("the store is busy"),
        ] {
            assert!(!is_refusal(&passing), "{passing}");
            assert!(is_refusal(&Status { inner_reason: Some(InnerReason::Denied), ..passing }));
        }
        for refusal in [
            Status::forbidden(CONFIG_MAPS, "a", "exceeded quota"),
            Status::unprocessable("the field is immutable"),
            Status::internal("failed calling webhook"),
        ] {
            assert!(is_refusal(&refusal), "{refusal}");
        }
    }

    #[tokio::test]
    async fn a_refused_write_is_one_event_on_the_reconciled_object() {
        let (leader, _dir) = crate::leader::testing::leader().await;
        let key = |name: &str| Key::new(CONFIG_MAPS, Some("default"), name);
        for name in ["first", "second", "guarded"] {
            let (body, options) = (json!({"metadata": {"name": name}}), WriteOptions::default());
            let created = leader.objects.create(CONFIG_MAPS, Some("default"), body, &options).await;
            leader.view.apply_written(created.unwrap());
        }
        let webhook = HangingWebhook::denying("guarded", Status::bad_request("not today"));
        let leader = Leader { objects: leader.objects.with_plugin(Arc::new(webhook)), ..leader };
        let mut watch = leader.objects.watch(EVENTS, None, WatchOptions::default()).await.unwrap();
        let fail = async |reconciled: &str, patched: &str, patch| {
            let action = PlanAction::Patch { key: key(patched), sub: PatchedPart::Whole, patch };
            let plan = Plan { actions: vec![action], ..Plan::none() };
            execute(&leader, "test-controller", &key(reconciled), &plan).await.unwrap_err()
        };

        let outdated = json!({"metadata": {"resourceVersion": "1"}, "data": {"a": "b"}});
        assert!(fail("first", "second", outdated).await.is_conflict());
        for reconciled in ["first", "first", "first", "second"] {
            fail(reconciled, "guarded", json!({"data": {"a": "b"}})).await;
        }

        // The events of `first` were queued before that of `second`.
        let mut events: Vec<Event> = Vec::new();
        while events.len() < 2 {
            watch.next().await.unwrap().unwrap();
            events = leader.objects.list_as(None, &ListOptions::default()).await.unwrap();
        }
        for (event, name) in events.iter().zip(["first", "second"]) {
            let uid = leader.view.read().entry(&key(name)).unwrap().meta().uid.clone();
            assert_eq!((&event.involved_object.uid, event.count), (&Some(uid), Some(1)));
            assert_eq!(event.reason.as_deref(), Some("FailedUpdate"));
            let message = event.message.as_deref();
            assert_eq!(message, Some("Error updating configmap guarded: not today"));
        }
    }
}
