//! The state of a replicated volume's copies, as people are told it.

use serde::Serialize;

use super::{Phase, Replication, Status};
use crate::quantity::format_bytes;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum CopyState {
    Creating,
    /// It has every acknowledged write.
    Current,
    Resyncing,
    Stale,
    /// It is gone, or its disk has failed.
    Damaged,
    /// The cluster's state was restored, and the nodes have yet to tell.
    Unknown,
}

impl CopyState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Creating => "creating",
            Self::Current => "current",
            Self::Resyncing => "resyncing",
            Self::Stale => "stale",
            Self::Damaged => "damaged",
            Self::Unknown => "unknown",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CopySummary {
    pub node: String,
    pub writer: bool,
    pub state: CopyState,
    /// How many percent of a resync are done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<u8>,
}

/// What is wrong with a replicated volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// Whether no pod can have the volume.
    pub is_unusable: bool,
    pub message: String,
}

impl Trouble {
    /// A restore brings a replicated volume back as a local one.
    pub fn restored(claim: &str) -> Self {
        let message =
            format!("it has one copy since its restore; run `pontoon volume replicate {claim}`");
        Self { is_unusable: false, message }
    }

    pub fn unconverted(claim: &str) -> Self {
        let message = format!(
            "it has one copy until `pontoon volume replicate {claim}` has finished; if that was \
             interrupted, run it again, or with --off"
        );
        Self { is_unusable: false, message }
    }
}

impl Replication {
    /// The copies, that of the writer first.
    pub fn copies(&self) -> Vec<CopySummary> {
        let summary = |node: &String| {
            let writer = *node == self.record.writer;
            let progress = self.resync_progress().filter(|_| !writer);
            let state = match self.record.phase {
                _ if self.recovery.is_some() => CopyState::Unknown,
                _ if !self.record.was_mirrored() => CopyState::Creating,
                _ if writer && self.status_of(node) == Status::Unfit => CopyState::Damaged,
                Phase::Syncing if progress.is_some() => CopyState::Resyncing,
                Phase::Syncing if !writer => CopyState::Stale,
                _ if self.status_of(node) == Status::Unfit => CopyState::Stale,
                _ => CopyState::Current,
            };
            CopySummary { node: node.clone(), writer, state, progress }
        };
        self.record.members().map(summary).collect()
    }

    fn resync_progress(&self) -> Option<u8> {
        let writer = self.current_report(&self.record.writer)?;
        writer.progress.filter(|_| self.record.phase == Phase::Syncing)
    }

    /// `claim` is the name that commands take.
    pub fn trouble(&self, claim: &str, is_down: impl Fn(&str) -> bool) -> Option<Trouble> {
        if let Some(why) = self.why_unusable(&is_down) {
            let message = format!(
                "{why}; to go on with a copy that may lack the last writes, see `pontoon volume \
                 promote {claim} --help`"
            );
            return Some(Trouble { is_unusable: true, message });
        }

        let message = match self.record.phase {
            Phase::Off if self.is_unwanted => None,
            Phase::Off => return Some(Trouble::restored(claim)),
            _ => self.lone_copy(&is_down).or_else(|| self.reported_problem(&is_down)),
        };
        let message = message.or_else(|| self.difference())?;
        Some(Trouble { is_unusable: false, message })
    }

    fn why_unusable(&self, is_down: &impl Fn(&str) -> bool) -> Option<String> {
        if self.recovery.is_some() {
            let has_note = |node: &str| {
                let note = self.recalled(node).and_then(|it| it.note.as_ref());
                note.is_some_and(|note| note.synced >= self.record.confirmed)
            };
            let silent = self.record.members().find(|node| !has_note(node))?;
            return Some(format!(
                "the cluster's state may be outdated, and node {silent} has not shown its copy"
            ));
        }

        let obstacle = |node: &String| match self.status_of(node) {
            _ if is_down(node) => Some(format!("node {node} does not respond")),
            Status::Unfit if *node == self.record.writer => {
                Some(format!("the copy on node {node} is lost or damaged"))
            }
            Status::Unfit => Some(format!("node {node} has restarted, and may have lost writes")),
            _ => None,
        };
        let current = match self.record.phase {
            _ if !self.record.was_mirrored() => return None,
            Phase::New | Phase::Off => return None,
            Phase::Syncing => 1,
            Phase::Mirrored | Phase::Sealing => 2,
        };
        let obstacles: Option<Vec<_>> = self.record.members().take(current).map(obstacle).collect();
        Some(format!("no current copy is available: {}", obstacles?.join(", and ")))
    }

    fn lone_copy(&self, is_down: &impl Fn(&str) -> bool) -> Option<String> {
        if self.record.phase != Phase::Syncing || !self.record.was_mirrored() {
            return None;
        }

        let why = match &self.record.mirror {
            None => "no other node can keep one".to_owned(),
            Some(mirror) if is_down(mirror) => format!("node {mirror} does not respond"),
            Some(mirror) => {
                self.reported_problem(is_down).unwrap_or(format!("node {mirror} is catching up"))
            }
        };
        Some(format!("only node {} has a current copy: {why}", self.record.writer))
    }

    fn reported_problem(&self, is_down: &impl Fn(&str) -> bool) -> Option<String> {
        self.record.members().filter(|node| !is_down(node)).find_map(|node| {
            Some(format!("node {node}: {}", self.reports.get(node)?.problem.as_ref()?))
        })
    }

    fn difference(&self) -> Option<String> {
        let bytes = self.verified.filter(|_| self.record.phase != Phase::Off)?.differing_bytes;
        let size = format_bytes(i64::try_from(bytes).ok().filter(|bytes| *bytes > 0)?);
        Some(format!(
            "the last comparison has found the copies to differ in {size}; check the disks, then keep \
             the writer's data with `pontoon volume verify --repair`, or the mirror's with `pontoon \
             volume move`"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::{CopyReport, Record, Report};

    fn volume(phase: Phase, statuses: [Status; 2]) -> Replication {
        let mut volume = Replication::new("a", "b");
        volume.record = Record { epoch: 5, phase, first_link: 2, confirmed: 2, ..volume.record };
        for (node, status) in ["a", "b"].into_iter().zip(statuses) {
            let report = CopyReport { report: Report { epoch: 5, status }, ..Default::default() };
            volume.reports.insert(node.to_owned(), report);
        }
        volume
    }

    #[test]
    fn one_copy_is_a_problem_and_none_makes_the_volume_unusable() {
        use Status::{InSync, Sealed, Unfit, Working};
        for (phase, statuses, down, expected) in [
            (Phase::Mirrored, [InSync, InSync], "", None),
            (Phase::Sealing, [Working, Sealed], "a", None),
            (Phase::Syncing, [Working, Working], "b", Some((false, "node b does not respond"))),
            (Phase::Syncing, [Working, Working], "", Some((false, "node b is catching up"))),
            (Phase::Syncing, [Working, Working], "a", Some((true, "node a does not respond"))),
            (Phase::Syncing, [Unfit, Working], "", Some((true, "node a is lost or damaged"))),
            (Phase::Sealing, [Working, Unfit], "a", Some((true, "node b has restarted"))),
            (Phase::Off, [Working, Working], "", Some((false, "pontoon volume replicate db"))),
        ] {
            let trouble = volume(phase, statuses).trouble("db", |node| node == down);
            let matches = match (&trouble, expected) {
                (Some(it), Some((is_unusable, text))) => {
                    it.is_unusable == is_unusable && it.message.contains(text)
                }
                (found, expected) => found.is_none() && expected.is_none(),
            };
            assert!(matches, "{phase:?} {statuses:?} without {down:?}: {trouble:?}");
        }
    }

    #[test]
    fn a_mirror_is_current_only_while_the_record_says_so() {
        let states =
            |volume: &Replication| Vec::from_iter(volume.copies().iter().map(|it| it.state));
        let mirrored = volume(Phase::Mirrored, [Status::InSync; 2]);
        assert_eq!(states(&mirrored), [CopyState::Current; 2]);

        let mut syncing = volume(Phase::Syncing, [Status::InSync; 2]);
        assert_eq!(states(&syncing), [CopyState::Current, CopyState::Stale]);
        syncing.reports.get_mut("a").unwrap().progress = Some(40);
        assert_eq!(states(&syncing), [CopyState::Current, CopyState::Resyncing]);
    }
}
