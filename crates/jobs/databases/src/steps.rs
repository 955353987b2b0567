//! Decides from a database's record which steps of an operation remain. Pure.
//!
//! The record only changes with a successful deployment. A step that leaves no trace in it is
//! repeated after an interruption, together with the steps that follow it.

#[cfg(test)]
mod tests;

use jiff::Timestamp;
use pontoon_compose::databases::new_volume;
use pontoon_stack_types::{CopyOrigin, DatabaseCopy, DatabaseData, PreviousData, StackDatabase};

use crate::operation::{DataChange, DataSource};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    CreateCopy,
    /// Checks versions, extensions and disk space.
    Check,
    /// Tests `pg_upgrade`, and copies the database's files while it accepts writes.
    Seed,
    /// Makes the database read-only.
    Fence,
    /// Gives the copy the database's users, which a clone or an import doesn't bring.
    CopyAccounts,
    /// Streams a dump into the copy, and replaces what that had.
    Transfer,
    /// Fills the copy's volume from the archive.
    Recover,
    /// Fails if an import has left the copy empty.
    CheckLoaded,
    /// Gives an upgrade's copy all data, from its seed or else from a dump, and checks it. The copy
    /// then starts read-only, because the deployment that switches can be rolled back. If the new
    /// server accepted writes before that is ruled out, they could be lost.
    Convert,
    /// Starts the server of a restored copy, and allows a switch to it. A complete copy is never
    /// filled again or cleaned up, because it may have got writes during a switch that failed.
    Complete,
    Switch,
    Undo,
    /// Makes the database writable, whichever volume it has.
    Unfence,
    /// Updates the planner's statistics.
    Analyze,
    RemoveCopy,
}

impl Step {
    /// Whether a pair must be dissolved first. Its nodes would promote a fenced server, and its
    /// standby would keep the old data. A seed can't follow a failover.
    pub(crate) fn needs_single_server(self) -> bool {
        matches!(self, Self::Seed | Self::Fence | Self::Switch | Self::Undo)
    }

    /// Whether `db rm NAME-copy` may interrupt it. A deployment always runs to its end.
    pub(crate) fn can_be_cancelled(self) -> bool {
        matches!(self, Self::Check | Self::Seed | Self::Transfer | Self::Recover | Self::Convert)
    }
}

/// The record is no longer what the user has agreed to change.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("another command has changed the database meanwhile; see `pontoon db ls`, and try again")]
pub(crate) struct Outdated;

/// An operation, and the current record of its database.
#[derive(Clone, Copy)]
pub(crate) struct Progress<'p> {
    pub id: &'p str,
    pub service: &'p str,
    pub change: &'p DataChange,
    pub record: &'p StackDatabase,
}

impl<'p> Progress<'p> {
    /// The ID of the operation whose copy this one is about.
    pub(crate) fn copy_id(self) -> &'p str {
        match self.change {
            DataChange::FinishImport { copy }
            | DataChange::Switch { copy }
            | DataChange::RemoveCopy { copy } => copy,
            DataChange::Fill { .. } | DataChange::Undo { .. } => self.id,
        }
    }

    pub(crate) fn own_copy(self) -> Option<&'p DatabaseCopy> {
        self.record.copy.as_ref().filter(|copy| copy.operation == self.copy_id())
    }

    /// Whether the database runs on this operation's copy.
    pub(crate) fn has_switched(self) -> bool {
        let volume = new_volume(self.service, self.copy_id());
        self.record.data.as_ref().is_some_and(|data| data.volume == volume)
    }

    pub(crate) fn remaining(self) -> Result<Vec<Step>, Outdated> {
        use Step::{CheckLoaded, Complete, Switch, Undo, Unfence};
        let copy = self.own_copy();
        match self.change {
            DataChange::Fill { source, replaces } => self.of_fill(source, replaces.as_deref()),
            DataChange::FinishImport { .. } | DataChange::Switch { .. } if self.has_switched() => {
                Ok(Vec::new())
            }
            DataChange::FinishImport { .. } => copy
                .filter(|copy| copy.origin == CopyOrigin::Import)
                .map(|copy| match copy.is_complete {
                    true => vec![Switch],
                    false => vec![CheckLoaded, Complete, Switch],
                })
                .ok_or(Outdated),
            DataChange::Switch { .. } => {
                copy.filter(|copy| copy.is_complete).map(|_| vec![Switch]).ok_or(Outdated)
            }
            DataChange::RemoveCopy { .. } if self.has_switched() => Err(Outdated),
            DataChange::RemoveCopy { .. } => Ok(copy.map(removal).unwrap_or_default()),
            DataChange::Undo { switched_at } => match &self.record.previous {
                Some(previous) if previous.switched_at == *switched_at => Ok(vec![Undo, Unfence]),
                Some(_) => Err(Outdated),
                None => Ok(vec![Unfence]),
            },
        }
    }

    fn of_fill(self, source: &DataSource, replaces: Option<&str>) -> Result<Vec<Step>, Outdated> {
        use Step::{
            Analyze, Check, Complete, Convert, CopyAccounts, CreateCopy, Fence, Recover, Seed,
            Switch, Transfer, Unfence,
        };
        let is_upgrade = matches!(source, DataSource::Upgrade { .. });
        if self.has_switched() {
            return Ok(if is_upgrade { vec![Unfence, Analyze] } else { Vec::new() });
        }

        let mut steps = match (self.own_copy(), &self.record.copy) {
            (Some(copy), _) if copy.is_complete => {
                return Ok(Vec::from_iter(
                    matches!(source, DataSource::Clone(_)).then_some(Switch),
                ));
            }
            (Some(_), _) => Vec::new(),
            (None, Some(other)) if Some(other.operation.as_str()) == replaces => {
                [removal(other), vec![CreateCopy]].concat()
            }
            (None, Some(_)) => return Err(Outdated),
            (None, None) => vec![CreateCopy],
        };
        match source {
            // The database may have been writable since an earlier transfer, so none is reused.
            DataSource::Upgrade { .. } => {
                steps.extend([Check, Seed, Fence, Convert, Switch, Unfence, Analyze]);
            }
            DataSource::Restore { .. } => steps.extend([Recover, Complete]),
            DataSource::Clone(_) => steps.extend([Check, CopyAccounts, Transfer, Complete, Switch]),
            DataSource::Import => steps.push(CopyAccounts),
        }
        Ok(steps)
    }

    /// Whether the copy stays after a failure. Only an upgrade's new server starts read-only, so any
    /// other may have acknowledged writes before its deployment was rolled back.
    pub(crate) fn keeps_copy(self) -> bool {
        let switches = matches!(
            self.change,
            DataChange::Fill { source: DataSource::Clone(_), .. }
                | DataChange::FinishImport { .. }
                | DataChange::Switch { .. }
        );
        switches && self.own_copy().is_some_and(|copy| copy.is_complete)
    }

    /// The steps that leave a writable database after the operation has failed.
    pub(crate) fn cleanup(self) -> Vec<Step> {
        match self.change {
            DataChange::Fill { .. } | DataChange::FinishImport { .. } if !self.keeps_copy() => {
                self.own_copy().map(removal).unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }
}

fn removal(copy: &DatabaseCopy) -> Vec<Step> {
    match copy.origin {
        CopyOrigin::Upgrade => vec![Step::Unfence, Step::RemoveCopy],
        _ => vec![Step::RemoveCopy],
    }
}

/// Gives the database its copy's data. `current` is the image and the mount that it has now.
pub(crate) fn switch(record: &mut StackDatabase, current: DatabaseData, now: Timestamp) {
    let Some(copy) = record.copy.take() else { return };
    record.data = Some(copy.data);
    record.previous =
        Some(PreviousData { data: Some(current), switched_at: now, replaced_by: copy.origin });
}

/// Returns to the previous data. `declared` is what the stack's files have, which may have been
/// edited to a version that can't open that data.
pub(crate) fn undo(record: &mut StackDatabase, declared: Option<&DatabaseData>) {
    let Some(previous) = record.previous.take() else { return };
    record.data = previous.data.filter(|data| Some(data) != declared);
}
