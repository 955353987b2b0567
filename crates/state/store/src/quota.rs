//! The quota on the size of the existing keys and values.
//!
//! The member that takes a write checks it before proposing it. The state machine knows no quota,
//! so members apply the same entries in the same way even while they disagree about it. In return,
//! the writes that are in flight when the store fills up exceed the quota.

use crate::error::WriteError;
use crate::mvcc::{Growth, ReplicatedState};
use crate::txn::Txn;

/// The reserve is a quarter of the quota, and at least this large.
const MIN_RESERVE: u64 = 16 << 20;
/// A change of existing keys that adds no more than this may use half of the reserve. Such a change
/// renews a lock, sets a status or removes a finalizer.
const SMALL_CHANGE_BYTES: u64 = 1024;

/// How far a writer may fill the store. Nobody is refused a write that adds nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Allowance {
    /// Up to the quota. For clients.
    #[default]
    Quota,
    /// Into the reserve above the quota. For the writes that keep the cluster working, whose size
    /// clients control: a controller copies a template to each pod.
    Reserve,
    /// Without a limit. For the writes that have a bound of their own.
    Unlimited,
}

/// A quota, and where the reserve begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quota {
    pub(crate) bytes: u64,
    /// The quota, or the store's size when the quota was set if that was larger. So a store that is
    /// far above a new quota still has a reserve.
    reserve_start: u64,
}

impl Quota {
    pub(crate) fn new(bytes: u64, used: u64) -> Self {
        Self { bytes, reserve_start: bytes.max(used) }
    }

    /// Refuses a transaction that would make a full store grow.
    pub(crate) fn check(
        self,
        state: &ReplicatedState,
        txn: &Txn,
        allowance: Allowance,
    ) -> Result<(), WriteError> {
        let used = state.live_bytes();
        if used < self.bytes || self.allows(used, state.growth(txn), allowance) {
            return Ok(());
        }
        Err(WriteError::QuotaExceeded { used, quota: self.bytes })
    }

    /// Refuses a client's lease if a full store has as many leases as keys. Leases have no size of
    /// their own, and each refused write of a new key may leave one behind.
    pub(crate) fn check_lease(
        self,
        state: &ReplicatedState,
        allowance: Allowance,
    ) -> Result<(), WriteError> {
        let used = state.live_bytes();
        let has_room = used < self.bytes || state.lease_count() < state.live_keys();
        if has_room || allowance != Allowance::Quota {
            return Ok(());
        }
        Err(WriteError::QuotaExceeded { used, quota: self.bytes })
    }

    /// Whether a store that has reached the quota may grow by this much.
    fn allows(self, used: u64, growth: Growth, allowance: Allowance) -> bool {
        let reserve = MIN_RESERVE.max(self.bytes / 4);
        let used_of_reserve = used.saturating_sub(self.reserve_start);
        let is_small = !growth.adds_keys && growth.bytes <= SMALL_CHANGE_BYTES;

        growth.bytes == 0
            || match allowance {
                Allowance::Quota => is_small && used_of_reserve < reserve / 2,
                Allowance::Reserve => used_of_reserve < reserve,
                Allowance::Unlimited => true,
            }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::testing::{StoreCluster, run};
    use crate::{Compare, DeleteRange, Op, Put, Range, Read, StoreTuning};

    const MIB: u64 = 1 << 20;

    #[test]
    fn small_changes_leave_half_of_the_reserve_to_the_cluster() {
        use Allowance::{Reserve, Unlimited};

        let change = |bytes| Growth { bytes, adds_keys: false };
        let (usual, lowered) = (Quota::new(100 * MIB, 0), Quota::new(MIB, 500 * MIB));
        let client = Allowance::Quota;
        for (quota, used, growth, allowance, is_allowed) in [
            (usual, 100, change(SMALL_CHANGE_BYTES), client, true),
            (usual, 100, change(SMALL_CHANGE_BYTES + 1), client, false),
            (usual, 100, Growth { bytes: 1, adds_keys: true }, client, false),
            (usual, 113, change(1), client, false),
            (usual, 124, change(MIB), Reserve, true),
            (usual, 125, change(1), Reserve, false),
            (usual, 999, change(0), client, true),
            (usual, 999, change(MIB), Unlimited, true),
            (lowered, 515, change(MIB), Reserve, true),
            (lowered, 516, change(MIB), Reserve, false),
        ] {
            let allows = quota.allows(used * MIB, growth, allowance);
            assert_eq!(allows, is_allowed, "{quota:?} at {used} MiB: {growth:?}, {allowance:?}");
        }
    }

    #[test]
    fn leases_do_not_pile_up_in_a_full_store() {
        run(async {
            let tuning =
                StoreTuning { request_timeout: Duration::from_secs(60), ..StoreTuning::default() };
            let cluster = StoreCluster::new(1, tuning).await;
            let store = cluster.store(1);
            store.put("a", "x").await.unwrap();
            store.set_quota(Some(1));
            store.lease_grant(3600, None).await.unwrap();
            store.range(Range::key("a"), Read::Linearizable).await.unwrap();

            let refused = store.lease_grant(3600, None).await;
            assert!(matches!(refused, Err(WriteError::QuotaExceeded { .. })), "{refused:?}");
            store.with_allowance(Allowance::Reserve).lease_grant(3600, None).await.unwrap();
        });
    }

    #[test]
    fn a_full_store_refuses_growth_and_members_stay_equal() {
        run(async {
            let tuning =
                StoreTuning { request_timeout: Duration::from_secs(60), ..StoreTuning::default() };
            let cluster = StoreCluster::new(3, tuning).await;
            let (store, without_quota) = (cluster.store(1), cluster.store(2));
            let catch_up = async || store.range(Range::key("-"), Read::Linearizable).await.unwrap();
            let put = |key: &'static str, bytes: usize| Put::new(key, vec![0; bytes]);
            let then = |op: Put| Txn::new().then(op);
            store.set_quota(Some(10_000));
            for key in ["a", "b"] {
                store.txn(then(put(key, 6000))).await.unwrap();
            }
            catch_up().await;
            assert!(store.status().is_over_quota());

            let delete_a = || Txn::new().then(DeleteRange::key("a"));
            for growing in [
                then(put("c", 0)),
                then(put("a", 8000)),
                Txn::new().when(Compare::absent("a")).otherwise(put("c", 1)),
                Txn::new().then(Op::Txn(Box::new(Txn::new().otherwise(put("c", 1))))),
                delete_a().then(DeleteRange::key("a")).then(put("c", 7000)),
            ] {
                let refused = store.txn(growing).await;
                assert!(matches!(refused, Err(WriteError::QuotaExceeded { .. })), "{refused:?}");
            }

            let keep_value = Put { ignore_value: true, ..put("b", 0) };
            let rename = delete_a().then(put("c", 6000));
            for allowed in [then(put("b", 6000)), then(put("b", 6100)), then(keep_value), rename] {
                store.txn(allowed).await.unwrap();
            }
            store.with_allowance(Allowance::Reserve).put("own", "x").await.unwrap();
            without_quota.put("other", "x").await.unwrap();
            let hashes = store.hashes().await.unwrap();
            assert!(hashes.iter().all(|one| one.hash == hashes[0].hash), "{hashes:?}");

            store.delete("b").await.unwrap();
            catch_up().await;
            assert!(!store.status().is_over_quota());
            store.put("d", "x").await.unwrap();
        });
    }
}
