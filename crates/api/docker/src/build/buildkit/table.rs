//! What one connection or call of a client creates, and another looks up. They can overtake each other.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

/// How long a lookup waits for its entry.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const ENTRIES_MAX: usize = 4096;

pub(super) struct Table<T>(watch::Sender<HashMap<String, Arc<T>>>);

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self(watch::Sender::default())
    }
}

/// Removes an entry when it is dropped.
pub(super) struct Registration<T> {
    table: Arc<Table<T>>,
    id: String,
}

impl<T> Table<T> {
    /// `None` if the ID is taken, or the table is full.
    pub(super) fn insert(self: &Arc<Self>, id: String, entry: Arc<T>) -> Option<Registration<T>> {
        let is_new = self.0.send_if_modified(|all| {
            all.len() < ENTRIES_MAX
                && !all.contains_key(&id)
                && all.insert(id.clone(), entry).is_none()
        });
        is_new.then(|| Registration { table: Arc::clone(self), id })
    }

    pub(super) async fn get(&self, id: &str) -> Option<Arc<T>> {
        let mut entries = self.0.subscribe();
        let found =
            tokio::time::timeout(LOOKUP_TIMEOUT, entries.wait_for(|all| all.contains_key(id)))
                .await;
        found.ok()?.ok()?.get(id).cloned()
    }
}

impl<T> Drop for Registration<T> {
    fn drop(&mut self) {
        self.table.0.send_modify(|all| drop(all.remove(&self.id)));
    }
}
