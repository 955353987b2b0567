//! When a volume is copied, to which nodes, and how long copies are kept; pure.

use std::cmp::Reverse;

use jiff::Timestamp;
use pontoon_data_wire::volume_copy::UNNEEDED_KEPT;
use pontoon_data_wire::{CopyPurpose, VolumeCopy};
pub use pontoon_model::copy_schedule::{CopySchedule, parse_pause, parse_rate};

/// A node that could have copies of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CopyTarget {
    pub node: String,
    /// Whether the pods of the volume could start there.
    pub can_run_pods: bool,
    /// When its newest copy was made.
    pub newest: Option<Timestamp>,
    pub free_bytes: u64,
}

/// Chooses the nodes that get copies: first those on which the pods could start, then those with
/// the newest copies, to which only differences are transferred, then those with most free space.
#[must_use]
pub(crate) fn choose_targets(schedule: &CopySchedule, mut nodes: Vec<CopyTarget>) -> Vec<String> {
    nodes.sort_by(|a, b| {
        let rank = |node: &CopyTarget| Reverse((node.can_run_pods, node.newest, node.free_bytes));
        rank(a).cmp(&rank(b)).then_with(|| a.node.cmp(&b.node))
    });
    nodes.into_iter().take(schedule.nodes).map(|node| node.node).collect()
}

/// Whether a node needs a new copy. `newest` is when its last one was made.
#[must_use]
pub(crate) fn is_due(schedule: &CopySchedule, newest: Option<Timestamp>, now: Timestamp) -> bool {
    newest.is_none_or(|newest| now.duration_since(newest) >= schedule.every)
}

/// What a node does with one of its copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopyChange {
    /// Deletes the copy of this name.
    Remove(String),
    /// Writes the copy's description again, with another time of expiry.
    Describe(VolumeCopy),
}

/// The copies that the schedule of a claim keeps on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptCopies<'a> {
    /// The name of the PersistentVolume that the claim has now.
    pub volume: &'a str,
    pub count: usize,
}

/// Decides what a node does with its copies of a claim's volume. `kept` is `None` if this node gets
/// no scheduled copies. Copies that are not needed any more are still kept for some days from now,
/// however old they are: the claim may have been deleted by mistake. So those of the empty volume
/// of a new claim with its name do not replace them. Copies expire by `expiry_time`, which lags
/// behind `now` while the clock is in doubt.
#[must_use]
pub(crate) fn review_copies(
    copies: &[VolumeCopy],
    kept: Option<KeptCopies<'_>>,
    now: Timestamp,
    expiry_time: Timestamp,
) -> Vec<CopyChange> {
    let mut newest_first: Vec<&VolumeCopy> = copies.iter().collect();
    newest_first.sort_by_key(|copy| Reverse(copy.recency(now)));
    let (mut changes, mut scheduled) = (Vec::new(), 0);
    for copy in newest_first {
        let is_of_schedule = |kept: &KeptCopies<'_>| {
            copy.purpose == CopyPurpose::Schedule
                && copy.volume.as_deref().is_none_or(|volume| volume == kept.volume)
        };
        let keep = kept.filter(is_of_schedule).map(|kept| kept.count);
        scheduled += usize::from(keep.is_some());
        let expires = match keep {
            Some(keep) if scheduled > keep => Some(expiry_time),
            Some(_) => None,
            None => Some(copy.expires.unwrap_or(now + UNNEEDED_KEPT)),
        };
        if expires.is_some_and(|expires| expires <= expiry_time) {
            changes.push(CopyChange::Remove(copy.name.clone()));
        } else if expires != copy.expires {
            changes.push(CopyChange::Describe(VolumeCopy { expires, ..copy.clone() }));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use pontoon_tree::CopyTotals;

    use super::*;

    #[test]
    fn nodes_with_copies_and_then_with_space_are_chosen() {
        let node = |node: &str, newest: Option<i64>, free_bytes| CopyTarget {
            node: node.to_owned(),
            can_run_pods: node != "0",
            newest: newest.map(|second| Timestamp::from_second(second).unwrap()),
            free_bytes,
        };
        let nodes = vec![
            node("0", Some(8), 9),
            node("a", None, 9),
            node("b", Some(7), 1),
            node("c", None, 9),
            node("d", Some(6), 2),
        ];
        let choose = |count: usize| {
            let schedule = CopySchedule { nodes: count, .."every=1h".parse().unwrap() };
            choose_targets(&schedule, nodes.clone())
        };
        assert_eq!(choose(1), ["b"]);
        assert_eq!(choose(3), ["b", "d", "a"]);
        assert_eq!(choose(8), ["b", "d", "a", "c", "0"]);
    }

    #[test]
    fn copies_are_made_in_time_and_expire() {
        let now: Timestamp = "2026-11-23T10:00:00Z".parse().unwrap();
        let ago = |hours| now - SignedDuration::from_hours(hours);
        let schedule: CopySchedule = "every=2h".parse().unwrap();
        assert!(is_due(&schedule, None, now) && is_due(&schedule, Some(ago(2)), now));
        assert!(!is_due(&schedule, Some(ago(1)), now) && !is_due(&schedule, Some(ago(-1)), now));
    }

    #[test]
    fn copies_expire_when_they_are_not_needed_any_more() {
        let now: Timestamp = "2026-11-23T10:00:00Z".parse().unwrap();
        let copy = |name: &str, purpose: CopyPurpose, hours| {
            let created = now - SignedDuration::from_hours(hours);
            VolumeCopy {
                set: Vec::new(),
                name: name.to_owned(),
                namespace: "default".to_owned(),
                claim: "data".to_owned(),
                volume: Some("first".to_owned()),
                purpose,
                is_moved: false,
                is_automatic: false,
                source: "a".to_owned(),
                created,
                expires: purpose.expiry(created),
                consistent: true,
                totals: CopyTotals::default(),
            }
        };
        let old = copy("old", CopyPurpose::Schedule, 2000);
        let new = copy("new", CopyPurpose::Schedule, 1000);
        let mut copies = vec![
            old.clone(),
            new.clone(),
            copy("old-former", CopyPurpose::Former, 200),
            copy("former", CopyPurpose::Former, 100),
            copy("old-backup", CopyPurpose::Backup, 30),
            copy("backup", CopyPurpose::Backup, 2),
        ];
        let keep = |count| Some(KeptCopies { volume: "first", count });
        let remove = |name: &str| CopyChange::Remove(name.to_owned());
        let expired = [remove("old-backup"), remove("old-former")];
        assert_eq!(review_copies(&copies, keep(2), now, now), expired);
        copies.retain(|copy| !copy.name.starts_with("old-"));
        assert_eq!(review_copies(&copies, keep(1), now, now), [remove("old")]);
        // The claim was deleted. The copies stay for a week, although they are older.
        let end = now + SignedDuration::from_hours(7 * 24);
        let expiring = [new, old].map(|copy| VolumeCopy { expires: Some(end), ..copy });
        let described = expiring.clone().map(CopyChange::Describe);
        assert_eq!(review_copies(&copies, None, now, now), described);
        let almost = now + SignedDuration::from_hours(7 * 24 - 1);
        assert!(review_copies(&expiring, None, almost, almost).is_empty());
        let removed = review_copies(&expiring, None, end, end);
        assert_eq!(removed, [remove("new"), remove("old")]);
        // The clock has leapt past that week.
        assert!(review_copies(&expiring, None, end, now).is_empty());
        // It was created again, with a new volume.
        let of_new_volume = Some(KeptCopies { volume: "second", count: 1 });
        assert_eq!(review_copies(&copies, of_new_volume, now, now), described);
        // It was created again, with its volume.
        let needed = review_copies(&expiring, keep(2), almost, almost);
        assert!(needed.iter().all(|change| {
            matches!(change, CopyChange::Describe(copy) if copy.expires.is_none())
        }));
        assert_eq!(needed.len(), 2);
        // The clock of another leader was wrong.
        let copies =
            [-1000, 2, 1].map(|hours| copy(&hours.to_string(), CopyPurpose::Schedule, hours));
        assert_eq!(review_copies(&copies, keep(1), now, now), [remove("2"), remove("-1000")]);
    }
}
