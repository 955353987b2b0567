//! When a volume is copied, to which nodes, and how long copies are kept; pure.

use std::cmp::Reverse;
use std::str::FromStr;

use jiff::{SignedDuration, Timestamp};
use pontoon_tree::CopyTotals;
use serde::{Deserialize, Serialize};

/// How long a copy is kept that no schedule needs any more, such as the copy of a deleted claim's
/// volume. Also applies to the former data of a volume.
const UNNEEDED_KEPT: SignedDuration = SignedDuration::from_hours(7 * 24);
/// How long the copy that a backup is made from is kept, if the backup did not delete it.
const BACKUP_KEPT: SignedDuration = SignedDuration::from_hours(24);

/// The shortest and the longest interval between copies, in seconds.
const EVERY_SECONDS: (i64, i64) = (60, 365 * 24 * 60 * 60);
/// The maximum numbers of nodes and copies.
const NODES_MAX: usize = 8;
const KEEP_MAX: usize = 100;
/// The lowest rate in bytes a second.
const RATE_MIN: u64 = 1 << 10;
/// The longest pause in seconds.
const PAUSE_SECONDS_MAX: i64 = 600;

/// How often a volume is copied to other nodes: the annotation `pontoon.io/copies` of a claim, such
/// as `every=1h,nodes=1,keep=3`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopySchedule {
    pub every: SignedDuration,
    /// The number of other nodes.
    pub nodes: usize,
    /// How many copies each of them keeps.
    pub keep: usize,
    /// How long the application's processes may be stopped for each copy. Zero: not at all.
    pub pause: SignedDuration,
    /// The most bytes a second while the application runs; `None`: no limit.
    pub rate: Option<u64>,
}

impl CopySchedule {
    /// The schedule of two volumes that are copied together: the safer value of each option.
    #[must_use]
    pub fn together_with(self, other: Self) -> Self {
        Self {
            every: self.every.min(other.every),
            nodes: self.nodes.max(other.nodes),
            keep: self.keep.max(other.keep),
            pause: self.pause.max(other.pause),
            rate: self.rate.into_iter().chain(other.rate).min(),
        }
    }
}

impl FromStr for CopySchedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut schedule = Self {
            every: SignedDuration::ZERO,
            nodes: 1,
            keep: 3,
            pause: SignedDuration::from_secs(10),
            rate: None,
        };
        for option in text.split(',').map(str::trim) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            match name {
                "every" => schedule.every = duration(name, value, EVERY_SECONDS)?,
                "nodes" => schedule.nodes = count(name, value, NODES_MAX)?,
                "keep" => schedule.keep = count(name, value, KEEP_MAX)?,
                "pause" => schedule.pause = parse_pause(value)?,
                "rate" => schedule.rate = Some(parse_rate(value)?),
                _ => {
                    return Err(format!(
                        "unknown option {name:?}; use every, nodes, keep, pause and rate"
                    ));
                }
            }
        }
        if schedule.every.is_zero() {
            return Err("it needs an interval, such as every=1h".to_owned());
        }
        Ok(schedule)
    }
}

/// A duration with its unit, such as `90s`, `10m`, `1h` or `7d`; `0` needs none.
fn duration(name: &str, text: &str, (min, max): (i64, i64)) -> Result<SignedDuration, String> {
    let units = [("s", 1), ("m", 60), ("h", 3600), ("d", 86_400)];
    let with_unit = units.iter().find_map(|(unit, seconds)| {
        let count: u32 = text.strip_suffix(unit)?.parse().ok()?;
        Some(i64::from(count) * seconds)
    });
    let seconds = if text == "0" { Some(0) } else { with_unit };
    let seconds = seconds.filter(|seconds| (min..=max).contains(seconds));
    seconds.map(SignedDuration::from_secs).ok_or_else(|| {
        format!("{name}={text} is not a duration from {min}s to {max}s, such as 90s, 10m or 1h")
    })
}

/// How long pods may be paused, such as `30s` or `5m`; `0`: not at all.
///
/// # Errors
/// When it is malformed, or more than 10 minutes.
pub fn parse_pause(text: &str) -> Result<SignedDuration, String> {
    duration("pause", text, (0, PAUSE_SECONDS_MAX))
}

fn count(name: &str, text: &str, max: usize) -> Result<usize, String> {
    let count = text.parse().ok().filter(|count| (1..=max).contains(count));
    count.ok_or_else(|| format!("{name}={text} is not a number from 1 to {max}"))
}

/// A number of bytes a second, such as `500K`, `20M` or `1G`, in powers of 1024.
///
/// # Errors
/// When it is malformed, or less than 1K.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let units = [("K", 10), ("M", 20), ("G", 30), ("", 0)];
    let rate = units.iter().find_map(|(unit, shift)| {
        let count: u32 = text.strip_suffix(unit)?.parse().ok()?;
        Some(u64::from(count) << shift)
    });
    rate.filter(|rate| *rate >= RATE_MIN)
        .ok_or_else(|| format!("{text:?} is not a number of bytes a second, such as 500K or 20M"))
}

/// The purpose of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyPurpose {
    /// By the schedule of its claim.
    Schedule,
    /// For an archive. It is deleted afterwards.
    Backup,
    /// The former data of a volume that was restored or moved.
    Former,
}

impl CopyPurpose {
    /// When a copy that was created at this time expires. `None` for scheduled copies, which expire
    /// after their schedule has ended.
    #[must_use]
    pub fn expiry(self, created: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Schedule => None,
            Self::Backup => Some(created + BACKUP_KEPT),
            Self::Former => Some(created + UNNEEDED_KEPT),
        }
    }
}

/// A complete copy of a volume on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeCopy {
    /// The name of its directory, which begins with its time.
    pub name: String,
    pub namespace: String,
    pub claim: String,
    /// The name of the PersistentVolume; `None` if an earlier version has made the copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The other claims that were copied in the same pause. Their copies have the same name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set: Vec<String>,
    pub purpose: CopyPurpose,
    /// The node that had the volume.
    pub source: String,
    /// The time of the application's data.
    pub created: Timestamp,
    /// When it will be deleted; `None` while the claim's schedule needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Whether the application was stopped or paused, so that the files are consistent.
    pub consistent: bool,
    pub totals: CopyTotals,
}

impl VolumeCopy {
    /// The order of copies by age: newer ones are greater. A copy from the future is older than all
    /// others, since the clock of the leader that made it was wrong.
    #[must_use]
    pub fn recency(&self, now: Timestamp) -> (bool, Timestamp) {
        (self.created <= now, self.created)
    }
}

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
    use super::*;

    #[test]
    fn schedules_are_parsed() {
        let schedule: CopySchedule = "every=1h".parse().unwrap();
        assert_eq!((schedule.every.as_hours(), schedule.nodes, schedule.keep), (1, 1, 3));
        assert_eq!((schedule.pause.as_secs(), schedule.rate), (10, None));
        let schedule: CopySchedule = "every=90s, nodes=2,keep=24,pause=0,rate=20M".parse().unwrap();
        assert_eq!((schedule.every.as_secs(), schedule.nodes, schedule.keep), (90, 2, 24));
        assert_eq!((schedule.pause.as_secs(), schedule.rate), (0, Some(20 << 20)));
        for (invalid, expected) in [
            ("", "unknown option \"\""),
            ("keep=3", "needs an interval"),
            ("every=1", "not a duration from 60s"),
            ("every=10s", "not a duration from 60s"),
            ("every=1h,keep=0", "not a number from 1 to 100"),
            ("every=1h,nodes=many", "not a number from 1 to 8"),
            ("every=1h,rate=fast", "not a number of bytes"),
            ("every=1h,rate=0", "not a number of bytes"),
            ("every=1h,node=1", "unknown option \"node\""),
            ("every=99999999999d", "not a duration"),
        ] {
            let error = invalid.parse::<CopySchedule>().unwrap_err();
            assert!(error.contains(expected), "{invalid}: {error}");
        }
    }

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
