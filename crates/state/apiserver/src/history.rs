//! The history of changes: deploys, scales, drains and deletions, with who made them.
//!
//! An entry is written in the transaction of its change, so it exists exactly once, whichever API
//! or manager made the change. Only the moves of replicas are no single write, so the leader adds
//! those. Entries are plain keys and not objects, so no client can write them.
//! Release 0.6.0 reads and expires the same keys, and ignores the newer fields.

mod recorder;
mod rules;
mod template;
#[cfg(test)]
mod tests;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use jiff::Timestamp;
use pontoon_model::object::Object;
use pontoon_model::resource::{self, PODS, Resource, STACKS};
use pontoon_model::text::cut_at;
use pontoon_store::{
    EventKind, KeyEvent, KeyValue, Put, Range, Read, ReadError, Store, StoreWatch, WatchRequest,
};
use serde::{Deserialize, Serialize};

pub(crate) use recorder::{Recorder, is_recorded};

/// `SECOND/NAMESPACE/ID/USER` follows. An entry without a user ends after its ID.
pub const PREFIX: &str = "/pontoon/history/changes/";
/// The user of the changes that a HorizontalPodAutoscaler makes.
pub const AUTOSCALER: &str = "autoscaler";
/// The most characters of a description, and of a user's name or a commit message.
const WHAT_MAX: usize = 400;
const TEXT_MAX: usize = 200;

/// The entry for a write of a StackDeployment, given its version before and after. The type of
/// that kind is in a crate that this one doesn't depend on.
pub type DescribeDeployment = fn(Option<&Object>, &Object) -> Option<HistoryEntry>;

/// One change. It has the names of environment variables, but never their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryEntry {
    pub kind: String,
    /// Empty for a node.
    pub namespace: String,
    pub name: String,
    /// The object's name in Docker, or else its own name.
    pub title: String,
    /// In whole seconds.
    pub at: Timestamp,
    /// As in `image cart:6 → cart:7`.
    pub what: String,
    /// Empty if it's unknown, or nobody made the change, as when a node is lost.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// The stack that the object is or belongs to.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stack: String,
    /// The titles of the services that a deployment changed. Empty if it may concern any of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// For a replica that has moved: the node that it left, and the node that it's on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// The message of a deployment's commit.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub commit: String,
    /// Whether it's a deployment that has no outcome yet. No other entry ever changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_running: bool,
    /// Further resources that a reader must be allowed to list.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    /// Unique within its second and namespace. It has no slash.
    #[serde(skip)]
    pub id: String,
    /// The revision that first stored it, which orders the entries of one second.
    #[serde(skip)]
    pub revision: u64,
}

/// The parts of an entry's key.
pub struct EntryKey<'k> {
    pub second: i64,
    pub namespace: &'k str,
    pub id: &'k str,
    pub user: &'k str,
}

impl<'k> EntryKey<'k> {
    #[must_use]
    pub fn parse(key: &'k [u8]) -> Option<Self> {
        let mut parts = str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.splitn(4, '/');
        Some(Self {
            second: parts.next()?.parse().ok()?,
            namespace: parts.next()?,
            id: parts.next()?,
            user: parts.next().unwrap_or_default(),
        })
    }
}

/// Makes a text safe to print, and limits its size.
fn printable(text: &str, max: usize) -> String {
    cut_at(text, max).replace(char::is_control, " ")
}

impl HistoryEntry {
    /// The same entry with short, printable texts. Users choose most of them.
    #[must_use]
    pub fn bounded(self) -> Self {
        Self {
            title: printable(&self.title, TEXT_MAX),
            what: printable(&self.what, WHAT_MAX),
            user: printable(&self.user, TEXT_MAX),
            commit: printable(&self.commit, TEXT_MAX),
            ..self
        }
    }

    #[must_use]
    pub fn key(&self) -> String {
        let Self { at, namespace, id, user, .. } = self;
        let separator = if user.is_empty() { "" } else { "/" };
        format!("{PREFIX}{:012}/{namespace}/{id}{separator}{user}", at.as_second())
    }

    #[must_use]
    pub fn put(&self) -> Put {
        Put::new(self.key(), serde_json::to_vec(self).expect("plain data becomes JSON"))
    }

    fn decode(stored: &KeyValue) -> Option<Self> {
        let id = EntryKey::parse(&stored.key)?.id.to_owned();
        let entry = serde_json::from_slice(&stored.value).ok()?;
        Some(Self { id, revision: stored.create_revision, ..entry })
    }

    #[must_use]
    pub fn is_of_stack(&self) -> bool {
        self.kind == STACKS.kind
    }

    /// The kind of the changed object.
    #[must_use]
    pub fn resource(&self) -> Option<&'static Resource> {
        resource::ALL.iter().copied().find(|resource| resource.kind == self.kind)
    }

    /// What a reader must be allowed to list in the entry's namespace. `None` hides the entry.
    /// A viewer can't list stacks, which hold secrets, but sees the same changes in their pods.
    #[must_use]
    pub fn required_resources(&self) -> Option<Vec<&'static Resource>> {
        let own = if self.is_of_stack() { Some(PODS) } else { self.resource() };
        let named = |plural: &String| resource::ALL.iter().copied().find(|it| it.plural == plural);
        self.needs.iter().map(named).chain([own]).collect()
    }
}

fn range_since(since: Timestamp) -> Range {
    let key = format!("{PREFIX}{:012}", since.as_second().max(0)).into();
    Range { key, ..Range::prefix(PREFIX) }
}

/// The entries since a time, oldest first.
///
/// # Errors
/// If the store can't be read.
pub async fn read(
    store: &Store,
    since: Timestamp,
    read: Read,
) -> Result<Vec<HistoryEntry>, ReadError> {
    let found = store.range(range_since(since), read).await?.kvs;
    let mut entries = Vec::from_iter(found.iter().filter_map(|it| HistoryEntry::decode(it)));
    entries.sort_by_key(|entry| (entry.at, entry.revision));
    Ok(entries)
}

pub enum HistoryUpdate {
    /// All entries when the watch began.
    Listed(Vec<HistoryEntry>),
    /// A new entry, or a deployment with its outcome.
    Written(Box<HistoryEntry>),
    /// The key of a deleted entry.
    Deleted(String),
}

/// The entries since a time in this manager's copy of the store, and then every write. The stream
/// ends after any error.
pub fn follow(store: &Store, since: Timestamp) -> BoxStream<'_, HistoryUpdate> {
    let start = async move {
        let listed = store.range(range_since(since), Read::Local).await.ok()?;
        let watch = store.watch(WatchRequest::prefix(PREFIX).from(listed.revision + 1)).ok()?;
        let entries = listed.kvs.iter().filter_map(|it| HistoryEntry::decode(it)).collect();
        let later = stream::unfold(watch, next_updates).flat_map(stream::iter);
        Some(stream::iter([HistoryUpdate::Listed(entries)]).chain(later))
    };
    stream::once(start).flat_map(stream::iter).flatten().boxed()
}

async fn next_updates(mut watch: StoreWatch) -> Option<(Vec<HistoryUpdate>, StoreWatch)> {
    let batch = watch.next().await?.ok()?;
    let update = |event: &KeyEvent| match event.kind {
        EventKind::Put => HistoryEntry::decode(&event.kv).map(Box::new).map(HistoryUpdate::Written),
        EventKind::Delete => {
            Some(HistoryUpdate::Deleted(String::from_utf8_lossy(&event.kv.key).into_owned()))
        }
    };
    Some((batch.events.iter().filter_map(update).collect(), watch))
}
