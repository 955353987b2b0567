//! The records in the store: incidents, changes, silences, and an outbox for each channel.
//!
//! They are not objects. So no admission webhook or quota stands between a failure and its message,
//! and the managers' views do not hold them.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_admin_types::services::alerts::Failure;
use pontoon_apiserver::history::{self, EntryKey, HistoryEntry};
use pontoon_cluster::rpc::RpcError;
use pontoon_store::{Allowance, Compare, DeleteRange, KeyValue, Op, Put, Range, Read, Store, Txn};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::deployments::Corrections;
use crate::incident::Incidents;
use crate::outbox::Outbox;
use crate::retention::{self, Record};
use crate::silence::Silence;

const INCIDENTS: &str = "/pontoon/history/incidents/";
/// The next id. Each write of incidents compares and rewrites it, which stops a former leader.
const HEAD: &str = "/pontoon/history/head";
/// The uid of a channel's Secret follows.
const OUTBOXES: &str = "/pontoon/notify/outboxes/";
/// The uid of a channel's Secret follows. The key exists if the last message failed and isn't being
/// retried, such as a test. It's apart from the outbox, which only the channel's courier writes.
const FAILURES: &str = "/pontoon/notify/failures/";
const SILENCES: &str = "/pontoon/notify/silences";

const CHANGES_MAX: usize = 5_000;
const NAMESPACE_SILENCES_MAX: usize = 50;
const SILENCES_MAX: usize = 1_000;
/// The most records in one transaction.
const BATCH_MAX: usize = 100;

/// A value, and the revision at which it was written; 0 if it never was.
pub(crate) struct Versioned<T> {
    pub value: T,
    pub revision: u64,
}

#[derive(Clone)]
pub struct Records(Store);

fn put(key: String, value: &impl Serialize) -> Op {
    Put::new(key, serde_json::to_vec(value).expect("plain data becomes JSON")).into()
}

fn put_if_absent(entry: &HistoryEntry) -> Op {
    Op::Txn(Box::new(Txn::new().when(Compare::absent(entry.key())).then(entry.put())))
}

fn decoded<T: DeserializeOwned>(all: &[Arc<KeyValue>]) -> impl Iterator<Item = T> {
    all.iter().filter_map(|stored| serde_json::from_slice(&stored.value).ok())
}

fn failed(error: impl std::fmt::Display) -> RpcError {
    RpcError::unavailable(format!("use the store: {error}"))
}

impl Records {
    /// A full store must be reported, too, and the records have limits of their own.
    #[must_use]
    pub fn new(store: &Store) -> Self {
        Self(store.with_allowance(Allowance::Unlimited))
    }

    async fn range(&self, range: Range, read: Read) -> Result<Vec<Arc<KeyValue>>, RpcError> {
        Ok(self.0.range(range, read).await.map_err(failed)?.kvs)
    }

    async fn get<T: DeserializeOwned + Default>(
        &self,
        key: String,
        read: Read,
    ) -> Result<Versioned<T>, RpcError> {
        let found = self.range(Range::key(key), read).await?;
        let revision = found.first().map_or(0, |stored| stored.mod_revision);
        Ok(Versioned { value: decoded(&found).next().unwrap_or_default(), revision })
    }

    /// Writes if the key is still at its revision. Returns the new revision.
    async fn swap(&self, key: &str, revision: u64, success: Vec<Op>) -> Result<u64, RpcError> {
        let txn = Txn { success, ..Txn::new() }.when(Compare::unchanged(key.to_owned(), revision));
        let response = self.0.txn(txn).await.map_err(failed)?;
        let conflict = || RpcError::conflict("someone else changed the record; try again");
        response.succeeded.then_some(response.revision).ok_or_else(conflict)
    }

    async fn write(&self, all: Vec<Op>) -> Result<(), RpcError> {
        for batch in all.chunks(BATCH_MAX) {
            self.0.txn(Txn { success: batch.to_vec(), ..Txn::new() }).await.map_err(failed)?;
        }
        Ok(())
    }

    /// # Errors
    /// If the store cannot be read.
    pub async fn incidents(&self, read: Read) -> Result<Incidents, RpcError> {
        let found = self.range(Range::prefix(INCIDENTS), read).await?;
        let all = decoded::<crate::incident::Incident>(&found);
        Ok(all.map(|incident| (incident.id, Arc::new(incident))).collect())
    }

    pub(crate) async fn head(&self) -> Result<Versioned<u64>, RpcError> {
        self.get(HEAD.to_owned(), Read::Linearizable).await
    }

    /// Writes the incidents with these ids, and deletes those that `all` lacks.
    pub(crate) async fn save_incidents(
        &self,
        all: &Incidents,
        ids: &[u64],
        head: &mut Versioned<u64>,
    ) -> Result<(), RpcError> {
        for batch in ids.chunks(BATCH_MAX) {
            let writes = batch.iter().map(|id| {
                let key = format!("{INCIDENTS}{id:012}");
                match all.get(id) {
                    Some(incident) => put(key, incident),
                    None => DeleteRange::key(key).into(),
                }
            });
            let writes = writes.chain([put(HEAD.to_owned(), &head.value)]).collect();
            head.revision = self.swap(HEAD, head.revision, writes).await?;
        }
        Ok(())
    }

    /// The changes since a time, the oldest first.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn changes(
        &self,
        since: Timestamp,
        read: Read,
    ) -> Result<Vec<HistoryEntry>, RpcError> {
        history::read(&self.0, since, read).await.map_err(failed)
    }

    /// Adds the entries that the history doesn't have yet.
    pub(crate) async fn add_changes(&self, entries: &[HistoryEntry]) -> Result<(), RpcError> {
        let additions = entries.iter().map(put_if_absent).collect();
        self.write(additions).await
    }

    pub(crate) async fn correct_changes(&self, corrections: Corrections) -> Result<(), RpcError> {
        let Corrections { missing, ended, repeated } = corrections;
        // A deployment that runs now may have just written its outcome.
        let additions = missing.iter().map(put_if_absent);
        let outcomes = ended.iter().map(|entry| entry.put().into());
        let deletions = repeated.into_iter().map(|key| DeleteRange::key(key).into());
        self.write(additions.chain(outcomes).chain(deletions).collect()).await
    }

    /// Deletes the changes from before a second, and those beyond the limit.
    pub(crate) async fn expire_changes(&self, oldest: i64) -> Result<(), RpcError> {
        let keys = Range { keys_only: true, ..Range::prefix(history::PREFIX) };
        let found = self.range(keys, Read::Local).await?;
        let records = found.iter().filter_map(|stored| {
            let EntryKey { second, namespace, user, .. } = EntryKey::parse(&stored.key)?;
            let key = Op::from(DeleteRange::key(stored.key.clone()));
            Some(Record { key, namespace, user, second })
        });
        let deletions = retention::expired(records, oldest, CHANGES_MAX);
        self.write(deletions).await
    }

    /// # Errors
    /// If the store cannot be read.
    pub async fn outboxes(&self, read: Read) -> Result<Vec<Outbox>, RpcError> {
        Ok(decoded(&self.range(Range::prefix(OUTBOXES), read).await?).collect())
    }

    pub(crate) async fn outbox(&self, uid: &str) -> Result<Versioned<Outbox>, RpcError> {
        self.get(format!("{OUTBOXES}{uid}"), Read::Linearizable).await
    }

    /// Writes an outbox in the place of `stored`, unless they are the same.
    pub(crate) async fn save_outbox(
        &self,
        outbox: &Outbox,
        stored: &mut Versioned<Outbox>,
    ) -> Result<(), RpcError> {
        if *outbox != stored.value {
            let key = format!("{OUTBOXES}{}", outbox.uid);
            let revision = self.swap(&key, stored.revision, vec![put(key.clone(), outbox)]).await?;
            *stored = Versioned { value: outbox.clone(), revision };
        }
        Ok(())
    }

    pub(crate) async fn delete_outboxes(&self, uids: Vec<String>) -> Result<(), RpcError> {
        let mut deletions = Vec::new();
        for uid in uids {
            for prefix in [OUTBOXES, FAILURES] {
                deletions.push(DeleteRange::key(format!("{prefix}{uid}")).into());
            }
        }
        self.write(deletions).await
    }

    /// Why a channel's last message failed, if that message isn't being retried.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn last_failure(&self, uid: &str, read: Read) -> Result<Option<Failure>, RpcError> {
        Ok(self.get::<Option<Failure>>(format!("{FAILURES}{uid}"), read).await?.value)
    }

    /// Records such a failure, or with `None` that the channel has got a message.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub async fn set_last_failure(&self, uid: &str, new: Option<Failure>) -> Result<(), RpcError> {
        let key = format!("{FAILURES}{uid}");
        let operation = match (self.last_failure(uid, Read::Linearizable).await?, new) {
            (None, None) => return Ok(()),
            (Some(_), None) => DeleteRange::key(key).into(),
            (old, Some(new)) => {
                put(key, &Failure { since: old.map_or(new.since, |old| old.since), ..new })
            }
        };
        self.write(vec![operation]).await
    }

    /// The silences that have not ended.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn silences(&self, read: Read) -> Result<Vec<Silence>, RpcError> {
        let mut all = self.get::<Vec<Silence>>(SILENCES.to_owned(), read).await?.value;
        all.retain(|silence| Timestamp::now() < silence.until);
        Ok(all)
    }

    /// Replaces the silence of the same subject, as far as the user may. One that has ended only
    /// removes it. Returns whether there was one.
    ///
    /// # Errors
    /// If there are too many, or the store cannot be written.
    pub async fn set_silence(&self, new: Silence) -> Result<bool, RpcError> {
        let Versioned { value: mut all, revision } =
            self.get::<Vec<Silence>>(SILENCES.to_owned(), Read::Linearizable).await?;
        let now = Timestamp::now();
        all.retain(|silence| now < silence.until);

        let is_replaced = |old: &mut Silence| {
            (&old.namespace, &old.name) == (&new.namespace, &new.name)
                && (new.is_of_cluster || !old.is_of_cluster)
        };
        let had_one = all.extract_if(.., is_replaced).count() > 0;
        let own = all.iter().filter(|old| old.namespace == new.namespace).count();
        if now < new.until && (own >= NAMESPACE_SILENCES_MAX || all.len() >= SILENCES_MAX) {
            return Err(RpcError::conflict(format!(
                "you can have at most {NAMESPACE_SILENCES_MAX} silences per namespace, and \
                 {SILENCES_MAX} per cluster"
            )));
        }

        all.extend(Some(new).filter(|new| now < new.until));
        self.swap(SILENCES, revision, vec![put(SILENCES.to_owned(), &all)]).await.map(|_| had_one)
    }
}
