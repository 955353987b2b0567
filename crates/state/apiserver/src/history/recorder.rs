//! Adds the entries of the history to the transactions of writes.

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::object::Object;
use pontoon_model::resource::{
    NAMESPACES, NODES, PERSISTENT_VOLUME_CLAIMS, Resource, STACK_DEPLOYMENTS, STACKS,
};
use pontoon_model::settings::HISTORY_RETENTION;
use pontoon_store::{Compare, DeleteRange, Op, Put, Read, Txn};
use serde::{Deserialize, Serialize};

use super::HistoryEntry;
use super::rules::{self, Actor, WORKLOADS, Write};
use crate::admission::caller::Caller;
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::storage::Storage;

/// A node's name follows. The key exists once the node's current drain has an entry.
const DRAINS: &str = "/pontoon/history/drains/";
/// An object's key follows. The value is a [`DeletionRequest`].
const DELETION_REQUESTS: &str = "/pontoon/history/deletions";
/// A request that was interrupted stays in the store for an hour, but only counts this long.
const REQUEST_LIFETIME: SignedDuration = SignedDuration::from_mins(2);

/// Who has asked the cluster to delete an object.
#[derive(Serialize, Deserialize)]
struct DeletionRequest {
    user: String,
    at: Timestamp,
}

/// Whether writes of a resource can make entries. Other writes pay only for this check.
pub(crate) fn is_recorded(resource: &Resource) -> bool {
    let others = [NODES, PERSISTENT_VOLUME_CLAIMS, STACKS, STACK_DEPLOYMENTS];
    WORKLOADS.into_iter().chain(others).any(|recorded| recorded == resource)
}

/// The futures are boxed, so that those of other writes stay small.
#[derive(Clone, Copy)]
pub(crate) struct Recorder<'s> {
    pub(crate) storage: &'s Storage,
    pub(crate) caller: &'s Caller,
}

impl<'s> Recorder<'s> {
    pub(crate) fn creation(self, new: &'s Object) -> BoxFuture<'s, Vec<Op>> {
        Box::pin(self.operations(Write::Create(new)))
    }

    pub(crate) fn update(self, old: &'s Object, new: &'s Object) -> BoxFuture<'s, Vec<Op>> {
        Box::pin(self.operations(Write::Update { old, new }))
    }

    pub(crate) fn removal(self, old: &'s Object) -> BoxFuture<'s, Vec<Op>> {
        Box::pin(self.operations(Write::Remove(old)))
    }

    fn actor(self) -> Actor<'s> {
        Actor::of(&self.caller.user().user, self.caller.client.is_some())
    }

    async fn operations(self, write: Write<'s>) -> Vec<Op> {
        let Some(entry) = self.entry(write).await else { return Vec::new() };
        let mut operations = Vec::new();
        if self.is_on().await {
            operations.push(entry.put().into());
        }
        if rules::ends_drain(write) {
            operations.push(DeleteRange::key(format!("{DRAINS}{}", entry.name)).into());
        }
        operations
    }

    async fn entry(self, write: Write<'s>) -> Option<HistoryEntry> {
        let object = write.object();
        if object.resource == STACK_DEPLOYMENTS {
            let describe = self.caller.describe_deployment?;
            return match write {
                Write::Create(new) => describe(None, new),
                Write::Update { old, new } => describe(Some(old), new),
                Write::Remove(_) => None,
            };
        }

        let may_be_requested = [NODES, PERSISTENT_VOLUME_CLAIMS].contains(&object.resource);
        if may_be_requested
            && write.is_deletion()
            && self.actor() == Actor::Cluster
            && let Some(user) = self.requester(object).await
        {
            return Some(rules::requested_deletion(object, &user, Timestamp::now()));
        }
        rules::entry(write, self.actor(), Timestamp::now())
    }

    async fn requester(self, object: &Object) -> Option<String> {
        // Another manager may have just stored the request.
        let key = format!("{DELETION_REQUESTS}{}", object.key());
        let stored = self.storage.key_value(key, Read::Linearizable).await.ok()??;
        let request: DeletionRequest = serde_json::from_slice(&stored.value).ok()?;
        (Timestamp::now().duration_since(request.at) < REQUEST_LIFETIME).then_some(request.user)
    }

    async fn is_on(self) -> bool {
        let settings = self.storage.load(NAMESPACES, None, NAMESPACE_SYSTEM, Read::Local).await;
        let annotations = settings.as_ref().ok().map(|namespace| &namespace.meta.annotations);
        HISTORY_RETENTION.value(annotations) > 0
    }

    fn record_drain(self, evicted: &'s Object) -> BoxFuture<'s, ()> {
        Box::pin(async move {
            let name = evicted.field("spec.nodeName");
            let node = self.storage.load(NODES, None, &name, Read::Local).await.ok();
            let entry = node.and_then(|node| rules::drain(&node, self.actor(), Timestamp::now()));
            let Some(entry) = entry else { return };
            let marker = format!("{DRAINS}{name}");
            let known = self.storage.key_value(marker.clone(), Read::Local).await;
            if matches!(known, Ok(Some(_))) || !self.is_on().await {
                return;
            }

            let txn = Txn::new().when(Compare::absent(marker.clone()));
            let txn = txn.then(Put::new(marker, "")).then(entry.put());
            if let Err(status) = self.storage.commit(txn).await {
                tracing::warn!(node = &*name, error = status.message, "cannot record a drain");
            }
        })
    }
}

impl Objects {
    /// Records a drain if this is the first eviction from a cordoned node. `kubectl drain` and
    /// `pontoon node drain` send nothing else that tells a drain from a cordon. The caller checks
    /// that the user may drain nodes.
    pub fn record_drain<'a>(&'a self, evicted: &'a Object) -> BoxFuture<'a, ()> {
        self.writer().history.record_drain(evicted)
    }

    /// Runs `deletion`, in which the cluster or a node deletes this node or claim, and attributes
    /// it to `user` in the history. The deletion also runs if that can't be noted.
    pub async fn deleting_for<T>(
        &self,
        user: &str,
        target: ObjectRef<'_>,
        deletion: impl Future<Output = T>,
    ) -> T {
        let object = target.resource.key(target.namespace, target.name);
        let key = format!("{DELETION_REQUESTS}{object}");
        let request = DeletionRequest { user: user.to_owned(), at: Timestamp::now() };
        let value = serde_json::to_vec(&request).expect("plain data becomes JSON");
        let noted = self.storage.commit_leased(Txn::new().then(Put::new(key.clone(), value))).await;
        if let Err(status) = noted {
            tracing::warn!(object, error = status.message, "cannot record who deletes an object");
        }

        let result = deletion.await;
        // If this fails, the request expires.
        drop(self.storage.commit(Txn::new().then(DeleteRange::key(key))).await);
        result
    }
}
