//! Gives this manager's store the quota of the setting `store-quota`.

use pontoon_apiserver::{Informer, Objects};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::settings::STORE_QUOTA;
use tokio_util::sync::CancellationToken;

/// Follows the setting until `stop` is cancelled.
pub async fn follow(objects: Objects, stop: CancellationToken) {
    let mut changes = Informer::of(&objects, &[NAMESPACES], &stop);
    let follow = async {
        while changes.next().await.is_some() {
            let Ok(system) = objects.get_local(NAMESPACES, None, NAMESPACE_SYSTEM).await else {
                continue;
            };
            let bytes = STORE_QUOTA.value(Some(&system.meta.annotations));
            objects.store().set_quota(u64::try_from(bytes).ok().filter(|bytes| *bytes > 0));
        }
    };
    stop.run_until_cancelled(follow).await;
}
