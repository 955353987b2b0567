//! The reconciliations of one controller that are under way. One that a webhook holds up gives its
//! worker to the next key, so that the workloads behind a webhook that hangs stop no others.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use pontoon_apiserver::unless_held;
use pontoon_cache::Key;
use pontoon_controllers::MAX_BATCH;

/// Keys that one controller reconciles concurrently, however many writes each makes at once.
const WORKERS: usize = 16;
/// The concurrent writes of one controller. Reconciliations with few leave room for more keys.
const WRITES_MAX: usize = WORKERS * MAX_BATCH;
/// The fewest writes that a reconciliation counts as, which limits a controller to about 120 keys.
const WRITES_MIN: usize = 8;
/// Reconciliations that may wait for webhooks besides those.
const HELD_MAX: usize = 256;

type Reconciliation<'w, T> = BoxFuture<'w, (Key, T)>;

/// How a reconciliation leaves its worker.
enum Left<'w, T> {
    Ended(Key, T),
    Held(Key, Reconciliation<'w, T>),
}

/// What has happened to a reconciliation.
#[derive(Debug, PartialEq)]
pub(super) enum Progress<T> {
    Ended(Key, T),
    /// It goes on without a worker.
    Held,
    /// It was held, but too many others are. It counts as a failure.
    Dropped(Key),
}

pub(super) struct Workers<'w, T> {
    /// Each also returns its part of `writes`.
    working: FuturesUnordered<BoxFuture<'w, (usize, Left<'w, T>)>>,
    /// The writes that those in `working` may make at once.
    writes: usize,
    held: FuturesUnordered<Reconciliation<'w, T>>,
}

impl<'w, T: Send + 'w> Workers<'w, T> {
    pub(super) fn new() -> Self {
        Self { working: FuturesUnordered::new(), writes: 0, held: FuturesUnordered::new() }
    }

    /// How many reconciliations of any size can start.
    pub(super) fn free(&self) -> usize {
        if self.held.is_empty() {
            WRITES_MAX.saturating_sub(self.writes) / MAX_BATCH
        } else {
            // More keys at once would only reach `HELD_MAX` sooner.
            WORKERS.saturating_sub(self.working.len())
        }
    }

    /// Starts a reconciliation that makes at most so many `writes` at once.
    pub(super) fn start(
        &mut self,
        key: Key,
        writes: usize,
        mut reconciliation: Reconciliation<'w, T>,
    ) {
        let writes = writes.max(WRITES_MIN);
        self.writes += writes;
        self.working.push(Box::pin(async move {
            let left = match unless_held(&mut reconciliation).await {
                Some((key, outcome)) => Left::Ended(key, outcome),
                None => Left::Held(key, reconciliation),
            };
            (writes, left)
        }));
    }

    /// Runs the reconciliations until something happens to one. Cancelling it loses nothing.
    pub(super) async fn next(&mut self) -> Progress<T> {
        let left = tokio::select! {
            Some((writes, left)) = self.working.next() => {
                self.writes -= writes;
                left
            }
            Some((key, outcome)) = self.held.next() => Left::Ended(key, outcome),
            else => std::future::pending().await,
        };
        match left {
            Left::Ended(key, outcome) => Progress::Ended(key, outcome),
            Left::Held(key, _) if self.held.len() >= HELD_MAX => Progress::Dropped(key),
            Left::Held(_, reconciliation) => {
                self.held.push(reconciliation);
                Progress::Held
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_apiserver::{Objects, WriteOptions};
    use pontoon_cluster::testing;
    use pontoon_model::resource::CONFIG_MAPS;
    use pontoon_store::StoreConfig;
    use serde_json::json;

    use super::*;
    use crate::leader::hanging_webhook::HangingWebhook;

    /// Starts reconciliations with so many writes until no more can start.
    fn fill(workers: &mut Workers<'_, bool>, writes: usize) -> usize {
        let mut started = 0;
        while workers.free() > 0 {
            let key = Key::new(CONFIG_MAPS, Some("default"), &started.to_string());
            workers.start(key.clone(), writes, Box::pin(async { (key, true) }));
            started += 1;
        }
        started
    }

    #[tokio::test]
    async fn more_keys_run_at_once_if_they_make_fewer_writes() {
        let mut workers = Workers::new();
        for (writes, keys) in [(MAX_BATCH, 16), (32, 31), (1, 121), (0, 121), (MAX_BATCH, 16)] {
            assert_eq!(fill(&mut workers, writes), keys, "{writes} writes");

            for _ in 0..keys {
                assert!(matches!(workers.next().await, Progress::Ended(..)));
            }
        }
    }

    #[tokio::test]
    async fn keys_behind_a_webhook_that_hangs_stop_no_others() {
        let dir = tempfile::tempdir().unwrap();
        let objects = Objects::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
        objects.bootstrap().await.unwrap();
        let webhook = Arc::new(HangingWebhook::for_names("hangs"));
        let objects = &objects.with_plugin(webhook.clone());
        let key = |name: &str| Key::new(CONFIG_MAPS, Some("default"), name);
        let create = move |key: Key| -> Reconciliation<'_, bool> {
            Box::pin(async move {
                let (body, options) =
                    (json!({"metadata": {"name": key.name}}), WriteOptions::default());
                let created = objects.create(CONFIG_MAPS, Some("default"), body, &options).await;
                (key, created.is_ok())
            })
        };
        let mut workers = Workers::new();
        for name in (0..=HELD_MAX).map(|number| format!("hangs-{number}")) {
            workers.start(key(&name), 1, create(key(&name)));
        }
        for _ in 0..HELD_MAX {
            assert_eq!(workers.next().await, Progress::Held);
        }
        assert!(matches!(workers.next().await, Progress::Dropped(_)));
        assert_eq!(fill(&mut workers, 1), WORKERS, "small plans get no more workers now");
        for _ in 0..WORKERS {
            assert!(matches!(workers.next().await, Progress::Ended(_, true)));
        }
        webhook.end();
        for _ in 0..HELD_MAX {
            assert!(matches!(workers.next().await, Progress::Ended(_, false)));
        }
        workers.start(key("other"), 1, create(key("other")));
        assert_eq!(workers.next().await, Progress::Ended(key("other"), true));
    }
}
