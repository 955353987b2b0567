//! The reconciliations of one controller that are under way. One that a webhook holds up gives its
//! worker to the next key, so that the workloads behind a webhook that hangs stop no others.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use pontoon_apiserver::unless_held;
use pontoon_cache::Key;

/// Keys that one controller reconciles concurrently.
const WORKERS: usize = 16;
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
    working: FuturesUnordered<BoxFuture<'w, Left<'w, T>>>,
    held: FuturesUnordered<Reconciliation<'w, T>>,
}

impl<'w, T: Send + 'w> Workers<'w, T> {
    pub(super) fn new() -> Self {
        Self { working: FuturesUnordered::new(), held: FuturesUnordered::new() }
    }

    /// How many reconciliations can start.
    pub(super) fn free(&self) -> usize {
        WORKERS.saturating_sub(self.working.len())
    }

    pub(super) fn start(&mut self, key: Key, mut reconciliation: Reconciliation<'w, T>) {
        self.working.push(Box::pin(async move {
            match unless_held(&mut reconciliation).await {
                Some((key, outcome)) => Left::Ended(key, outcome),
                None => Left::Held(key, reconciliation),
            }
        }));
    }

    /// Runs the reconciliations until something happens to one. Cancelling it loses nothing.
    pub(super) async fn next(&mut self) -> Progress<T> {
        let left = tokio::select! {
            Some(left) = self.working.next() => left,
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
            workers.start(key(&name), create(key(&name)));
        }
        for _ in 0..HELD_MAX {
            assert_eq!(workers.next().await, Progress::Held);
        }
        assert!(matches!(workers.next().await, Progress::Dropped(_)));
        assert_eq!(workers.free(), WORKERS);
        webhook.end();
        for _ in 0..HELD_MAX {
            assert!(matches!(workers.next().await, Progress::Ended(_, false)));
        }
        workers.start(key("other"), create(key("other")));
        assert_eq!(workers.next().await, Progress::Ended(key("other"), true));
    }
}
