//! Keeps a node from going back in time when it changes managers. A list from a manager that lags
//! behind would stop the node's newest pods.
//!
//! The node sends the newest revision of its pods, and the manager waits until it has that too. This
//! doesn't cover a forced deletion, which has no revision in the stream.

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use pontoon_cluster::rpc::RpcError;
use pontoon_manager::view::View;
use pontoon_model::resource::PODS;
use pontoon_store::{Range, Read, Store};
use tokio::time::{sleep, timeout};

/// The request header with the node's revision.
pub const HEADER: HeaderName = HeaderName::from_static("pontoon-pods-revision");

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After the store was rolled back, no change of a pod may ever have the node's revision.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Waits until the view has the pods' changes up to the revision in the request's headers.
///
/// # Errors
/// When the view lags, and there is no leader.
pub async fn wait_for_view(
    view: &View,
    store: &Store,
    headers: &HeaderMap,
) -> Result<(), RpcError> {
    let revision = headers.get(HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let revision: u64 = revision.unwrap_or_default();
    let lags = || view.read().delivered(PODS) < revision;
    if !lags() || newest_revision(store).await? < revision {
        return Ok(());
    }

    let catch_up = async {
        while lags() {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(WAIT_MAX, catch_up).await.is_err() {
        tracing::warn!(revision, "a node has newer pods than this manager; listing them anyway");
    }
    Ok(())
}

async fn newest_revision(store: &Store) -> Result<u64, RpcError> {
    let any_key = Range { count_only: true, ..Range::key("/") };
    let response = store.range(any_key, Read::Linearizable).await;
    Ok(response.map_err(|error| RpcError::unavailable(error.to_string()))?.revision)
}

#[cfg(test)]
mod tests {
    use pontoon_apiserver::Objects;
    use pontoon_cache::ClusterSettings;
    use pontoon_cluster::testing;
    use pontoon_store::StoreConfig;
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn a_manager_waits_only_for_a_revision_that_the_store_has() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path(), 1)).await;
        let objects = Objects::new(store.clone());
        objects.bootstrap().await.unwrap();
        let view = View::new(ClusterSettings::default());
        let is_served = async |revision: u64, limit: Duration| {
            let headers = HeaderMap::from_iter([(HEADER, revision.into())]);
            timeout(limit, wait_for_view(&view, &store, &headers)).await.map(Result::unwrap).is_ok()
        };

        assert!(!is_served(store.revision(), 4 * POLL_INTERVAL).await);
        assert!(is_served(store.revision() + 1000, WAIT_MAX / 2).await, "it was rolled back");

        // No pod has this revision, as when the node's last pod was deleted.
        let stop = CancellationToken::new();
        let revision = store.revision();
        tokio::spawn(view.clone().run(objects, stop.clone()));
        assert!(is_served(revision, WAIT_MAX / 2).await);
        stop.cancel();
    }
}
