//! Applies the settings `store-quota` and `pod-event-rate` to this manager.

use std::sync::Arc;

use pontoon_apiserver::{Informer, Objects};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::settings::{POD_EVENT_RATE, STORE_QUOTA};
use tokio_util::sync::CancellationToken;

use crate::events::Recorder;

/// Follows the settings until `stop` is cancelled.
pub async fn follow(objects: Objects, recorder: Arc<Recorder>, stop: CancellationToken) {
    let mut changes = Informer::of(&objects, &[NAMESPACES], &stop);
    let follow = async {
        while changes.next().await.is_some() {
            let Ok(system) = objects.get_local(NAMESPACES, None, NAMESPACE_SYSTEM).await else {
                continue;
            };

            let settings = Some(&system.meta.annotations);
            let bytes = STORE_QUOTA.value(settings);
            objects.store().set_quota(u64::try_from(bytes).ok().filter(|bytes| *bytes > 0));
            recorder.set_pod_event_rate(POD_EVENT_RATE.value(settings));
        }
    };
    stop.run_until_cancelled(follow).await;
}
