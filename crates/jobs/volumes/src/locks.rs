//! Gives each volume to one operation at a time.
//!
//! A lock names its owner: a stored operation or a stack's deployment. It counts for exactly as
//! long as that owner is unfinished. So a lock survives a change of the leader, nobody has to
//! release it, and it can't outlive its owner. All locks are in one key, so taking several is
//! atomic.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_apiserver::Objects;
use pontoon_cluster::records::{decode, encode};
use pontoon_cluster::rpc::RpcError;
use pontoon_operations::{StoredOperation, is_unfinished};
use pontoon_stack_types::StackDeployment;
use pontoon_store::{Compare, Put, Range, Read, Txn};
use serde::{Deserialize, Serialize};

use crate::coordinator::named::shown_name;

const KEY: &str = "/pontoon/volume-locks";
/// A write is only repeated after another operation has got its lock, so this many can start at
/// the same moment.
const ATTEMPTS_MAX: usize = 200;

/// Who has a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LockOwner {
    Operation { kind: String, id: String },
    Deployment { namespace: String, name: String, uid: String },
}

impl LockOwner {
    #[must_use]
    pub fn operation<O: StoredOperation>(id: &str) -> Self {
        Self::Operation { kind: O::KIND.to_owned(), id: id.to_owned() }
    }

    #[must_use]
    pub fn deployment(deployment: &StackDeployment) -> Self {
        let metadata = &deployment.metadata;
        Self::Deployment {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            uid: metadata.uid.clone().unwrap_or_default(),
        }
    }
}

/// A volume that can be locked. It need not exist yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockedVolume {
    pub namespace: String,
    /// The name that users see.
    pub name: String,
    /// Several nodes can have a Docker volume with one name. `None` means all of them.
    pub claim: Option<String>,
}

impl LockedVolume {
    #[must_use]
    pub fn named(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned(), claim: None }
    }

    #[must_use]
    pub fn of_claim(claim: &PersistentVolumeClaim) -> Self {
        let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
        Self { claim: claim.metadata.name.clone(), ..Self::named(namespace, shown_name(claim)) }
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.namespace == other.namespace
            && match (&self.claim, &other.claim) {
                (Some(own), Some(other)) => own == other,
                _ => self.name == other.name,
            }
    }
}

/// The volumes of one owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeLock {
    pub owner: LockOwner,
    /// What the owner does, such as `move default/db to node b`.
    pub title: String,
    pub volumes: Vec<LockedVolume>,
}

impl VolumeLock {
    #[must_use]
    pub fn covers(&self, volume: &LockedVolume) -> bool {
        self.volumes.iter().any(|locked| locked.overlaps(volume))
    }

    fn refusal(&self, volume: &LockedVolume) -> RpcError {
        let command = match self.owner {
            LockOwner::Operation { .. } => "pontoon operations",
            LockOwner::Deployment { .. } => "pontoon stack ls",
        };
        RpcError::conflict(format!(
            "{} is busy with another operation ({}); try again when `{command}` shows that it has \
             finished",
            volume.name, self.title
        ))
    }
}

/// Takes and lists the locks of volumes.
#[derive(Clone, Copy)]
pub struct VolumeLocks<'a> {
    objects: &'a Objects,
}

impl<'a> VolumeLocks<'a> {
    #[must_use]
    pub fn new(objects: &'a Objects) -> Self {
        Self { objects }
    }

    /// Locks all of these volumes until the owner has finished, in addition to any that it has.
    ///
    /// # Errors
    /// When another owner has one of them, or the store can't be written.
    pub async fn acquire(
        self,
        owner: &LockOwner,
        title: &str,
        volumes: &[LockedVolume],
    ) -> Result<(), RpcError> {
        self.change(&|locks| add(locks, owner, title, volumes)).await
    }

    /// Unlocks a volume that its owner is about to delete. No locked volume can be deleted.
    ///
    /// # Errors
    /// When the store can't be written.
    pub async fn release(self, owner: &LockOwner, volume: &LockedVolume) -> Result<(), RpcError> {
        self.change(&|locks| {
            let is_own = |lock: &&mut VolumeLock| lock.owner == *owner && lock.covers(volume);
            let Some(own) = locks.iter_mut().find(is_own) else { return Ok(false) };
            own.volumes.retain(|locked| !locked.overlaps(volume));
            Ok(true)
        })
        .await
    }

    /// `edit` returns whether it has changed the locks.
    async fn change(
        self,
        edit: &(dyn Fn(&mut Vec<VolumeLock>) -> Result<bool, RpcError> + Sync),
    ) -> Result<(), RpcError> {
        let store = self.objects.store();
        for _ in 0..ATTEMPTS_MAX {
            let (mut locks, revision) = self.read().await?;
            // A full store has no record of the operation, so a lock wouldn't count anyway.
            if !edit(&mut locks)? || store.status().is_over_quota() {
                return Ok(());
            }
            let unchanged = match revision {
                Some(revision) => Compare::unchanged(KEY, revision),
                None => Compare::absent(KEY),
            };
            let txn = Txn::new().when(unchanged).then(Put::new(KEY, encode(&locks)));
            if store.txn(txn).await.map_err(unavailable)?.succeeded {
                return Ok(());
            }
        }
        Err(RpcError::unavailable("too many volume operations are starting at once; try again"))
    }

    /// The locks whose owners are unfinished.
    ///
    /// # Errors
    /// When the store can't be read.
    pub async fn held(self) -> Result<Vec<VolumeLock>, RpcError> {
        Ok(self.read().await?.0)
    }

    /// # Errors
    /// When the volume is locked, or the store can't be read.
    pub async fn check_free(self, volume: &LockedVolume) -> Result<(), RpcError> {
        match self.held().await?.iter().find(|lock| lock.covers(volume)) {
            Some(lock) => Err(lock.refusal(volume)),
            None => Ok(()),
        }
    }

    /// Returns the locks that count, and the revision of their key.
    async fn read(self) -> Result<(Vec<VolumeLock>, Option<u64>), RpcError> {
        let found = self.objects.store().range(Range::key(KEY), Read::Linearizable).await;
        let found = found.map_err(unavailable)?;
        let Some(stored) = found.kvs.first() else { return Ok((Vec::new(), None)) };

        let mut held = Vec::new();
        for lock in decode::<Vec<VolumeLock>>(&stored.value)? {
            if self.is_running(&lock.owner).await? {
                held.push(lock);
            }
        }
        Ok((held, Some(stored.mod_revision)))
    }

    async fn is_running(self, owner: &LockOwner) -> Result<bool, RpcError> {
        match owner {
            LockOwner::Operation { kind, id } => {
                is_unfinished(self.objects.store(), kind, id).await
            }
            LockOwner::Deployment { namespace, name, uid } => {
                match self.objects.get_as::<StackDeployment>(Some(namespace), name).await {
                    Ok(found) => {
                        Ok(found.metadata.uid.as_ref() == Some(uid)
                            && !found.status.phase.is_final())
                    }
                    Err(status) if status.is_not_found() => Ok(false),
                    Err(status) => Err(status.into()),
                }
            }
        }
    }
}

/// Adds volumes to an owner's lock. Returns whether it lacked any.
fn add(
    locks: &mut Vec<VolumeLock>,
    owner: &LockOwner,
    title: &str,
    volumes: &[LockedVolume],
) -> Result<bool, RpcError> {
    for other in locks.iter().filter(|lock| lock.owner != *owner) {
        if let Some(volume) = volumes.iter().find(|volume| other.covers(volume)) {
            return Err(other.refusal(volume));
        }
    }

    let own = locks.iter().position(|lock| lock.owner == *owner);
    let mut all = own.map_or_else(Vec::new, |index| locks.remove(index).volumes);
    let missing = Vec::from_iter(volumes.iter().filter(|volume| !all.contains(volume)).cloned());
    let has_changed = !missing.is_empty();
    all.extend(missing);
    locks.push(VolumeLock { owner: owner.clone(), title: title.to_owned(), volumes: all });
    Ok(has_changed)
}

fn unavailable(error: impl std::error::Error) -> RpcError {
    RpcError::unavailable(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(id: &str) -> LockOwner {
        LockOwner::Operation { kind: "test".to_owned(), id: id.to_owned() }
    }

    fn volume(namespace: &str, name: &str, claim: Option<&str>) -> LockedVolume {
        LockedVolume { claim: claim.map(str::to_owned), ..LockedVolume::named(namespace, name) }
    }

    #[test]
    fn a_second_owner_is_refused_and_told_about_the_first() {
        let mut locks = Vec::new();
        add(&mut locks, &owner("a"), "move db", &[volume("shop", "db", Some("db-1"))]).unwrap();

        for (wanted, is_refused) in [
            (volume("shop", "db", Some("db-1")), true),
            (volume("shop", "db", None), true),
            (volume("shop", "db", Some("db-2")), false),
            (volume("shop", "cache", None), false),
            (volume("bank", "db", Some("db-1")), false),
        ] {
            let both = [volume("shop", "logs", None), wanted.clone()];
            let refusal = add(&mut locks.clone(), &owner("b"), "restore", &both).err();

            assert_eq!(refusal.is_some(), is_refused, "{wanted:?}");
            assert!(refusal.is_none_or(|error| error.message.contains("(move db)")));
        }
    }

    #[test]
    fn an_owner_keeps_its_volumes_when_it_locks_more() {
        let db = volume("shop", "db", None);
        let logs = volume("shop", "logs", None);
        let mut locks = Vec::new();
        let mut lock = |volume: &LockedVolume| {
            add(&mut locks, &owner("a"), "restore", std::slice::from_ref(volume)).unwrap()
        };

        assert_eq!([lock(&db), lock(&db), lock(&logs)], [true, false, true]);
        assert_eq!(Vec::from_iter(locks.into_iter().map(|lock| lock.volumes)), [[db, logs]]);
    }
}
