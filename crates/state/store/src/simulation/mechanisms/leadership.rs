//! Leadership: pre-vote, transfer on shutdown, ReadIndex and lease reads.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;

use super::{leader, long_timeouts, process, run_on, run_simulated, world, write};
use crate::config::SHORTEST_LEASE;
use crate::{MemberId, Range, Read};

#[test]
fn a_partitioned_member_returns_without_an_election() {
    run_simulated(async {
        let world = world(3, long_timeouts()).await;
        let (leader_id, others) = leader(&world).await;
        let (leader_process, partitioned) =
            (process(&world, leader_id), process(&world, others[0]));
        let term = leader_process.store.leadership().borrow().term;
        world.net.isolate(others[0]);
        // The member has no contact with the leader for many election timeouts.
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(partitioned.store.leadership().borrow().leader, None);
        write(&leader_process, 0..3, 1).await;
        world.net.heal();
        let read = run_on(&partitioned, |store| async move {
            store
                .range(Range::prefix(""), Read::Linearizable)
                .await
                .expect("the member is back")
                .count
        });
        assert_eq!(read.await, 3);
        for (id, process) in world.processes() {
            let now = *process.store.leadership().borrow();
            assert_eq!((now.leader, now.term), (Some(leader_id), term), "as member {id} sees it");
        }
    });
}

#[test]
fn a_stopping_leader_transfers_leadership_first() {
    run_simulated(async {
        let world = world(3, long_timeouts()).await;
        let (old_leader, others) = leader(&world).await;
        let term = process(&world, old_leader).store.leadership().borrow().term;
        run_on(&process(&world, old_leader), |store| async move { store.shutdown().await }).await;
        // No election timeout passes: when the leader has stopped, another member leads already. It
        // was elected at the first attempt.
        let leads = |id: &&MemberId| process(&world, **id).store.leadership().borrow().is_me;
        let new_leader =
            process(&world, *others.iter().find(leads).expect("another member leads already"));
        assert_eq!(new_leader.store.leadership().borrow().term, term + 1);
        write(&new_leader, 0..1, 1).await;
    });
}

/// Number of messages that a leader sends while it serves a hundred reads.
async fn sent_for_reads(read: Read) -> u64 {
    let world = world(3, long_timeouts()).await;
    let (id, others) = leader(&world).await;
    write(&process(&world, id), 0..1, 1).await;
    let sent = || others.iter().map(|other| world.net.sent(id, *other)).sum::<u64>();
    let before = sent();
    run_on(&process(&world, id), move |store| async move {
        for _ in 0..100 {
            let read = store.range(Range::prefix(""), read).await.expect("read");
            assert_eq!(read.count, 1);
        }
    })
    .await;
    sent() - before
}

#[test]
fn lease_reads_send_no_messages() {
    run_simulated(async {
        assert_eq!(sent_for_reads(Read::Leased).await, 0);
        let sent = sent_for_reads(Read::Linearizable).await;
        assert!(sent >= 100, "each read needs a round of heartbeats: {sent}");
    });
}

#[test]
fn an_idle_leader_serves_a_lease_read_without_waiting() {
    run_simulated(async {
        let world = world(3, long_timeouts()).await;
        let (id, _) = leader(&world).await;
        write(&process(&world, id), 0..1, 1).await;
        tokio::time::sleep(Duration::from_secs(1)).await;

        let leading = process(&world, id);
        let count_at_once = |read| {
            run_on(&leading, move |store| async move {
                let found = store.range(Range::prefix(""), read).now_or_never();
                found.map(|found| found.expect("read").count)
            })
        };
        assert_eq!(count_at_once(Read::Leased).await, Some(1));
        assert_eq!(count_at_once(Read::Linearizable).await, None);

        world.net.isolate(id);
        tokio::time::sleep(2 * SHORTEST_LEASE).await;
        assert_eq!(count_at_once(Read::Leased).await, None, "the lease has expired");
    });
}

/// A leader is partitioned before it can replicate a removal, which the next leader discards.
#[test]
fn a_member_stays_until_its_removal_is_committed() {
    run_simulated(async {
        let world = world(3, long_timeouts()).await;
        let (id, others) = leader(&world).await;
        let (old_leader, removed) = (process(&world, id), others[0]);
        let is_listed = || old_leader.store.members().iter().any(|m| m.member.id == removed);
        write(&old_leader, 0..1, 1).await;

        world.net.isolate(id);
        let store = old_leader.store.clone();
        let removal = old_leader.host.spawn(async move { store.remove_member(removed).await });
        while is_listed() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(old_leader.store.has_member(removed));

        write(&process(&world, removed), 1..2, 1).await;
        assert!(old_leader.store.has_member(removed), "the removal is still not committed");

        // The old leader repeats the request at the new leader.
        world.net.heal();
        removal.await.expect("the host is alive").expect("removed");
        while old_leader.store.has_member(removed) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
}

/// The engine hands the leadership over within the lease, and the successor tells only members.
#[test]
fn a_removed_leader_serves_no_stale_lease_read() {
    run_simulated(async {
        let world = world(3, long_timeouts()).await;
        let (id, others) = leader(&world).await;
        let removed = process(&world, id);
        write(&removed, 0..1, 1).await;
        run_on(
            &removed,
            move |store| async move { store.remove_member(id).await.expect("removed") },
        )
        .await;

        let leads = |id: &&MemberId| process(&world, **id).store.leadership().borrow().is_me;
        let successor = loop {
            match others.iter().find(leads) {
                Some(successor) => break process(&world, *successor),
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        };
        write(&successor, 1..2, 1).await;

        let count = run_on(&removed, |store| async move {
            let found = store.range(Range::prefix(""), Read::Leased).await;
            found.ok().map(|found| found.count)
        });
        assert_ne!(count.await, Some(1));
    });
}

/// The number of keys that a leader returns after a pause, during which another leader wrote a
/// second key. The old leader stays partitioned from the others for one more second.
async fn count_after_pause(read: Read) -> u64 {
    let world = world(3, long_timeouts()).await;
    let (old_leader, others) = leader(&world).await;
    write(&process(&world, old_leader), 0..1, 1).await;
    let machine = &world.machines[&old_leader];
    process(&world, old_leader).host.pause();
    machine.clock.stop();
    tokio::time::sleep(Duration::from_secs(5)).await;
    write(&process(&world, others[0]), 1..2, 1).await;
    world.net.isolate(old_leader);
    machine.clock.restart();
    process(&world, old_leader).host.resume();
    let resumed = process(&world, old_leader);
    let count = run_on(&resumed, move |store| async move {
        store.range(Range::prefix(""), read).await.expect("read").count
    });
    let end_partition = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.net.heal();
    };
    tokio::join!(count, end_partition).0
}

#[test]
fn a_resumed_leader_serves_no_stale_quorum_read() {
    run_simulated(async {
        assert_eq!(count_after_pause(Read::Linearizable).await, 2);
    });
}

/// `Read::Leased` documents this.
#[test]
fn lease_reads_can_be_stale_after_a_pause() {
    run_simulated(async {
        assert_eq!(count_after_pause(Read::Leased).await, 1);
    });
}

#[test]
fn pending_follower_reads_share_one_read_index() {
    run_simulated(async {
        let world = world(3, long_timeouts()).await;
        let (id, others) = leader(&world).await;
        let follower: MemberId = others[0];
        for turn in 0..20 {
            write(&process(&world, id), turn..turn + 1, 1).await;
            let sent_before = world.net.sent(follower, id);
            let reads = run_on(&process(&world, follower), |store| async move {
                let read = || store.range(Range::prefix(""), Read::Linearizable);
                join_all((0..100).map(|_| read())).await
            })
            .await;
            for read in reads {
                assert_eq!(read.expect("read").count, turn + 1);
            }
            let sent = world.net.sent(follower, id) - sent_before;
            // These messages include the follower's responses to heartbeats and entries.
            assert!((1..=20).contains(&sent), "{sent}");
        }
    });
}

#[test]
fn a_read_only_transaction_appends_no_entry() {
    run_simulated(async {
        let world = world(3, long_timeouts()).await;
        let (id, others) = leader(&world).await;
        write(&process(&world, id), 0..2, 1).await;
        let last = || process(&world, id).store.status().last_index;
        let before = last();
        for member in [id, others[0]] {
            let response = run_on(&process(&world, member), |store| async move {
                let inner = crate::Txn::new().then(Range::key("000001"));
                let txn = crate::Txn::new().then(Range::prefix("")).then(inner);
                store.txn(txn).await.expect("read")
            })
            .await;
            assert_eq!(response.responses.len(), 2);
        }
        assert_eq!(last(), before);
    });
}
