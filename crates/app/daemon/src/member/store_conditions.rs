//! The conditions of a manager's store, and of the managers' quorum.

use pontoon_cluster::quorum::Quorum;
use pontoon_diagnosis::cause::ConditionKind;
use pontoon_diagnosis::node::Conditions;
use pontoon_store::{MemberStatus, Store};
use pontoon_units::format_size;

const FULL_LOG: &str = "the replicated log cannot grow: its disk is full, or too many files are open; \
                        until that is fixed, writes are refused";

pub(super) fn of(store: &Store, quorum: &Quorum) -> Conditions {
    let status = store.status();
    let mut conditions = Conditions::default();

    let fullness = if status.is_over_quota() {
        ConditionKind::StoreFull
    } else {
        ConditionKind::StoreAlmostFull
    };
    conditions.add(fullness, quota_notice(status.keys_bytes, status.quota_bytes));

    let refusal = status.writes_refused.then(|| FULL_LOG.to_owned());
    conditions.add(ConditionKind::StoreUnwritable, status.failed.or(refusal));
    conditions.add(
        ConditionKind::StoreUnwritable,
        status.snapshot_waits.map(|shortage| shortage.to_string()),
    );
    conditions
        .add(ConditionKind::LogReverted, store.members().iter().filter_map(reverted_log_warning));

    let lacks_voters = quorum.problem_without_start_grace().is_some();
    let isolation =
        if lacks_voters { ConditionKind::NoQuorum } else { ConditionKind::StoreStalled };
    conditions.add(isolation, quorum.problem_with_advice());
    conditions.add(ConditionKind::TwoManagers, quorum.warning());
    conditions
}

/// What to say about a store that has used 80% of its quota, or all of it.
fn quota_notice(used: u64, quota: Option<u64>) -> Option<String> {
    let quota = quota.filter(|quota| used >= quota - quota / 5)?;
    let consequence =
        if used >= quota { "refuses new data" } else { "will refuse new data at 100%" };
    Some(format!(
        "the store uses {}% of its quota of {}, and {consequence}: delete what is no longer \
         needed, or run `pontoon settings set store-quota=SIZE`",
        used * 100 / quota.max(1),
        format_size(quota)
    ))
}

/// The warning about a manager whose disk lost acknowledged log entries.
fn reverted_log_warning(member: &MemberStatus) -> Option<String> {
    let first_lost = member.reverted?;
    Some(format!(
        "{0} lost log entries that it had acknowledged, from {first_lost} on, and received them again: its disk does not keep \
         synced data, or an old copy of its data directory was restored; check the disk of {0}, because with two such \
         managers acknowledged writes can be lost",
        member.member.name
    ))
}
