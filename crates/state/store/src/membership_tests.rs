//! Membership tests: learners, promotion, new addresses, removal and upgrades.
//!
//! `StoreCluster` (in `testing.rs`) runs the members 1 to n in this process: `ids()` are the
//! running ones, and `leader(ids)` waits until one of those leads.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{EntryPayload, Membership};

use crate::testing::{StoreCluster, member, pause, run};
use crate::{
    EventKind, MemberError, MemberStatus, OLDEST_PROTOCOL, PROTOCOL, Put, Range, Read, ReadError,
    Store, StoreMember, StoreRole, StoreTuning, Txn, WatchRequest,
};

/// A configuration whose requests do not time out in these tests.
fn long_timeouts() -> StoreTuning {
    StoreTuning { request_timeout: Duration::from_secs(60), ..StoreTuning::default() }
}

fn status(store: &Store, id: u64) -> MemberStatus {
    store.members().into_iter().find(|status| status.member.id == id).expect("a member")
}

fn role(store: &Store, id: u64) -> Option<StoreRole> {
    store.members().iter().find(|status| status.member.id == id).map(|status| status.role)
}

#[test]
fn a_learner_does_not_vote_until_it_is_promoted() {
    run(async {
        let mut cluster = StoreCluster::new(2, long_timeouts()).await;
        cluster.start(3).await;
        // Any member accepts the request, also repeatedly.
        for contacted in [2, 1] {
            cluster.store(contacted).add_learner(member(3)).await.expect("a learner");
        }
        cluster.store(1).put("key", "value").await.expect("written");
        let read = || cluster.store(3).range(Range::key("key"), Read::Linearizable);
        // No commit waits for the learner, so it may not know yet that it is one.
        while matches!(read().await, Err(ReadError::NotInCluster)) {
            pause().await;
        }
        assert_eq!(read().await.expect("a learner serves reads").count, 1);
        let leader = cluster.leader(&[1, 2]).await;
        assert_eq!(role(cluster.store(leader), 3), Some(StoreRole::Learner));
        let follower = if leader == 1 { 2 } else { 1 };
        cluster.store(follower).promote_member(3).await.expect("the learner has caught up");
        cluster.store(leader).promote_member(3).await.expect("promoting twice succeeds");
        assert_eq!(role(cluster.store(leader), 3), Some(StoreRole::Voter));
        // It votes now: two of three are a quorum.
        cluster.kill(follower).await;
        cluster.store(leader).put("key", "after").await.expect("written");
        let missing = cluster.store(leader).promote_member(9).await;
        assert_eq!(missing, Err(MemberError::NotFound { id: 9 }));
    });
}

#[test]
fn a_lagging_learner_is_not_promoted() {
    run(async {
        let cluster = StoreCluster::new(1, long_timeouts()).await;
        let store = cluster.store(1);
        for number in 0..100 {
            store.put(format!("{number}"), "x").await.expect("written");
        }
        // The learner does not run, so it has no entries.
        store.add_learner(member(2)).await.expect("a learner");
        let refused = store.promote_member(2).await;
        let Err(MemberError::Behind { id: 2, entries }) = refused else { panic!("{refused:?}") };
        assert!(entries >= 100, "{entries}");
        assert_eq!(role(store, 2), Some(StoreRole::Learner));
        // A missing learner does not affect the quorum, and can be removed.
        store.put("key", "x").await.expect("written");
        store.remove_member(2).await.expect("removed");
        assert_eq!(role(store, 2), None);
        store.remove_member(2).await.expect("removing twice succeeds");
    });
}

#[test]
fn an_unreachable_learner_is_not_promoted() {
    run(async {
        let mut cluster = StoreCluster::new(1, long_timeouts()).await;
        cluster.start(2).await;
        cluster.store(1).add_learner(member(2)).await.expect("a learner");
        while status(cluster.store(1), 2).matched.is_none_or(|matched| matched == 0) {
            pause().await;
        }
        cluster.kill(2).await;
        let store = cluster.store(1);
        // The promotion is refused only after the leader has noticed the silence, so wait for that.
        loop {
            if status(store, 2).silent_ms.is_none_or(|silence| silence > 2000) {
                break;
            }
            pause().await;
        }
        let refused = store.promote_member(2).await;
        assert!(matches!(refused, Err(MemberError::Behind { id: 2, .. })), "{refused:?}");
        // If the dead member were a voter, there would be no quorum.
        store.put("key", "x").await.expect("written");
    });
}

#[test]
fn a_leader_without_followers_is_never_silent() {
    run(async {
        let cluster = StoreCluster::new(1, long_timeouts()).await;
        let store = cluster.store(1);
        let mut watch = store.watch(WatchRequest::key("leased")).expect("a watch");
        let lease = store.lease_grant(1, None).await.expect("granted");
        let put = Put::new("leased", "x").lease(lease.id);
        store.txn(Txn::new().then(put)).await.expect("written");
        // The key expires after a second, in which the leader contacts no other member.
        while watch.next().await.unwrap().unwrap().events[0].kind != EventKind::Delete {}
        assert_eq!(status(store, 1).silent_ms, Some(0));
    });
}

#[test]
fn a_leader_reads_alone_only_without_other_voters() {
    run(async {
        let mut cluster = StoreCluster::new(1, long_timeouts()).await;
        cluster.start(2).await;
        let store = cluster.store(1);
        let leads_alone = || store.core_for_tests().leads_alone();
        // The engine publishes its state a moment after a change.
        while !leads_alone() {
            pause().await;
        }
        store.add_learner(member(2)).await.expect("a learner");
        assert!(leads_alone(), "a learner does not vote");
        store.add_member(member(2)).await.expect("a voter");
        assert!(!leads_alone() && !cluster.store(2).core_for_tests().leads_alone());
        store.remove_member(2).await.expect("removed");
        while !leads_alone() {
            pause().await;
        }
    });
}

#[test]
fn a_moved_member_is_reached_at_its_new_address() {
    run(async {
        let mut cluster = StoreCluster::new(3, long_timeouts()).await;
        let leader = cluster.leader(&cluster.ids()).await;
        let moving = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
        // Restart a follower on another port.
        cluster.kill(moving).await;
        cluster.net.move_to(moving, 777);
        cluster.start(moving).await;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 777));
        let moved = StoreMember { address, ..member(moving) };
        cluster.store(leader).update_member(moved.clone()).await.expect("updated");
        // This entry can only have been replicated over the new address.
        cluster.store(leader).put("key", "value").await.expect("written");
        let read = cluster.store(moving).range(Range::key("key"), Read::Linearizable).await;
        assert_eq!(read.expect("read").count, 1);
        let members = cluster.store(moving).members();
        assert!(members.iter().any(|status| status.member == moved), "{members:?}");
        // The next leader uses the new address, too.
        let third = cluster.ids().into_iter().find(|id| ![leader, moving].contains(id)).unwrap();
        cluster.kill(leader).await;
        cluster.store(third).put("key", "after").await.expect("two of three are a quorum");
    });
}

#[test]
fn an_update_cannot_take_another_members_name_or_address() {
    run(async {
        let cluster = StoreCluster::new(2, long_timeouts()).await;
        let store = cluster.store(1);
        let name = StoreMember { name: "m1".to_owned(), ..member(2) };
        assert!(matches!(store.update_member(name).await, Err(MemberError::Taken { id: 1, .. })));
        let address = StoreMember { address: member(1).address, ..member(2) };
        assert!(matches!(
            store.update_member(address).await,
            Err(MemberError::Taken { id: 1, .. })
        ));
        assert_eq!(store.update_member(member(5)).await, Err(MemberError::NotFound { id: 5 }));
        let name = StoreMember { name: "other".to_owned(), ..member(2) };
        store.update_member(name.clone()).await.expect("the name is free");
        assert!(store.members().iter().any(|status| status.member == name));
    });
}

#[test]
fn connections_to_a_removed_member_are_closed() {
    run(async {
        let cluster = StoreCluster::new(3, long_timeouts()).await;
        let removed = cluster.leader(&cluster.ids()).await;
        let rest: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != removed).collect();
        for id in &rest {
            cluster.store(*id).put(format!("{id}"), "x").await.expect("forwarded");
        }
        let mut open = cluster.net.open_connections();
        let to_removed = |open: &BTreeMap<(u64, u64), usize>| -> usize {
            open.iter().filter(|((_, to), _)| *to == removed).map(|(_, count)| count).sum()
        };
        // Both others have a connection to it.
        assert!(to_removed(&open.borrow()) >= 2, "{:?}", open.borrow());
        cluster.store(removed).transfer_leadership(Some(rest[0])).await.expect("another leads");
        // The new leader waits until it has heard from the third member.
        cluster.store(rest[0]).remove_member(removed).await.expect("removed");
        // The removed member still runs, so its connections would stay open.
        open.wait_for(|open| to_removed(open) == 0).await.expect("the network exists");
        cluster.store(rest[1]).put("after", "x").await.expect("the others accept writes");
    });
}

/// Whether the second step of a membership change is missing.
fn is_change_unfinished(store: &Store) -> bool {
    let metrics = store.core_for_tests().engine.server_metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.get_joint_config().len() > 1
}

/// A leader of version 0.4 removes a member in two steps, and has taken only the first.
#[test]
fn an_unfinished_removal_is_completed() {
    run(async {
        let cluster = StoreCluster::new(3, long_timeouts()).await;
        let leader = cluster.leader(&cluster.ids()).await;
        let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
        let (removed, kept) = (others[0], others[1]);

        let voters = vec![BTreeSet::from([leader, kept, removed]), BTreeSet::from([leader, kept])];
        let nodes = BTreeMap::from([leader, kept, removed].map(|id| (id, member(id))));
        let joint = Membership::new(voters, nodes).expect("every voter has a node");
        let engine = &cluster.store(leader).core_for_tests().engine;
        engine.append_membership(joint, EntryPayload::Blank, []).await.expect("committed");

        while is_change_unfinished(cluster.store(leader))
            || role(cluster.store(leader), removed).is_some()
        {
            pause().await;
        }
        assert_eq!(role(cluster.store(leader), kept), Some(StoreRole::Voter));
    });
}

/// Waits until a member has caught up with the leader.
async fn catch_up(store: &Store) {
    store.range(Range::key("-"), Read::Linearizable).await.expect("read");
}

#[test]
fn older_members_participate_until_all_are_upgraded() {
    run(async {
        let old_binaries = BTreeMap::from([1, 2, 3].map(|id| (id, OLDEST_PROTOCOL)));
        let mut cluster = StoreCluster::with_protocols(3, long_timeouts(), old_binaries).await;
        for upgraded in 1..=3 {
            for id in cluster.ids() {
                let key = format!("{upgraded}/{id}");
                cluster.store(id).put(key, "value").await.expect("written");
                assert_eq!(cluster.store(id).protocol(), OLDEST_PROTOCOL);
            }
            // Restart it with the current binary.
            cluster.kill(upgraded).await;
            cluster.protocols.remove(&upgraded);
            cluster.start(upgraded).await;
        }
        while cluster.store(1).protocol() < PROTOCOL {
            let leader = cluster.leader(&cluster.ids()).await;
            cluster.store(leader).upgrade(PROTOCOL).await;
            catch_up(cluster.store(1)).await;
        }
        // The version is stored in the log and in snapshots.
        for with_snapshot in [false, true] {
            for id in cluster.ids() {
                catch_up(cluster.store(id)).await;
                if with_snapshot {
                    cluster.store(id).snapshot().await.expect("a snapshot");
                }
                cluster.kill(id).await;
                cluster.start(id).await;
                catch_up(cluster.store(id)).await;
                assert_eq!(cluster.store(id).protocol(), PROTOCOL);
            }
        }
        cluster.kill(3).await;
        cluster.protocols.insert(3, OLDEST_PROTOCOL);
        let refused = cluster.try_start(3).await.expect_err("the member is too old").to_string();
        assert!(refused.contains(&format!("version {PROTOCOL}")), "{refused}");
        assert!(refused.contains(&format!("up to {OLDEST_PROTOCOL}")), "{refused}");
    });
}

/// The log of the first release has no entry about the protocol version.
#[test]
fn an_old_state_is_raised_to_the_oldest_protocol() {
    run(async {
        let mut cluster = StoreCluster::new(0, long_timeouts()).await;
        for id in 1..=3 {
            cluster.start(id).await;
            assert_eq!(cluster.store(id).protocol(), OLDEST_PROTOCOL);
        }
        let members = BTreeMap::from([1, 2, 3].map(|id| (id, member(id))));
        cluster.store(1).core.engine.initialize(members).await.expect("initialized");

        for id in 1..=3 {
            while cluster.store(id).core.replica.state().protocol() != OLDEST_PROTOCOL {
                pause().await;
            }
        }
        // So the older release refuses the store.
        cluster.store(3).snapshot().await.expect("a snapshot");
        cluster.kill(3).await;
        cluster.protocols.insert(3, OLDEST_PROTOCOL - 1);
        let refused = cluster.try_start(3).await.expect_err("the member is too old").to_string();
        assert!(refused.contains(&format!("version {OLDEST_PROTOCOL}")), "{refused}");
    });
}

/// A follower whose disk has lost writes that it had confirmed. The test replaces its files with an
/// older copy.
#[test]
fn lost_acknowledged_entries_are_reported() {
    run(async {
        let mut cluster = StoreCluster::new(3, long_timeouts()).await;
        let leader = cluster.leader(&cluster.ids()).await;
        let follower =
            cluster.ids().into_iter().find(|id| *id != leader).expect("there are three members");
        let backup = cluster.dir.path().join("kept");
        let copy_files = |from: &Path, to: &Path| {
            let copied = Command::new("cp").arg("-a").arg(from).arg(to).status();
            assert!(copied.expect("cp runs").success());
        };
        cluster.kill(follower).await;
        copy_files(&cluster.dir(follower), &backup);
        cluster.start(follower).await;
        let before = *cluster.store(leader).leadership().borrow();
        for number in 0..20 {
            cluster.store(leader).put(format!("{number}"), "value").await.expect("written");
        }
        // The leader notices only the loss of entries whose acknowledgement it has received.
        let stored = Some(cluster.store(leader).status().last_index);
        while *cluster.store(leader).leadership().borrow() == before
            && status(cluster.store(leader), follower).matched < stored
        {
            pause().await;
        }
        assert_eq!(status(cluster.store(leader), follower).reverted, None);
        cluster.kill(follower).await;
        std::fs::remove_dir_all(cluster.dir(follower)).expect("removed");
        copy_files(&backup, &cluster.dir(follower));
        cluster.start(follower).await;
        catch_up(cluster.store(follower)).await;
        assert_eq!(
            cluster.store(follower).status().keys,
            20,
            "the lost entries are replicated again"
        );
        // Only the same leader can report it. On a busy machine another one may have been elected.
        let now = *cluster.store(leader).leadership().borrow();
        assert!(now != before || status(cluster.store(leader), follower).reverted.is_some());
    });
}
