//! Decides whether a server's read-only mode, its *fence*, may end, and which copies of a database
//! no operation will finish. Pure.

use std::collections::BTreeSet;

use pontoon_compose::databases::volume_name;
use pontoon_stack_types::{CopyOrigin, DatabaseCopy, DatabaseData, StackDatabase, StackVersion};

/// What is known about a server that Pontoon has made read-only.
#[derive(Clone, Copy)]
pub(crate) struct FencedServer<'f> {
    pub stack: &'f str,
    /// The database's record in the last successful deployment.
    pub record: &'f StackDatabase,
    /// Its records in the `db` deployments that are running or about to.
    pub pending: &'f [StackDatabase],
    /// The IDs of the unfinished operations.
    pub operations: &'f BTreeSet<String>,
    /// The sources of the pod's mounts.
    pub mounts: &'f [String],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fence {
    /// An upgrade is copying the data, or a switch can still be rolled back.
    Needed,
    /// A rollback has failed, so the next deployment would discard any write to this volume.
    OnWrongVolume,
    Abandoned,
}

impl FencedServer<'_> {
    pub(crate) fn fence(self) -> Fence {
        let copy = self.record.copy.as_ref();
        let is_upgrading = copy.is_some_and(|copy| {
            copy.origin == CopyOrigin::Upgrade && self.operations.contains(&copy.operation)
        });
        if is_upgrading || self.pending.iter().any(|pending| pending.data != self.record.data) {
            return Fence::Needed;
        }

        let mounts =
            |data: &DatabaseData| self.mounts.contains(&volume_name(self.stack, &data.volume));
        let own = self.record.data.as_ref().filter(|data| !data.volume.is_empty());
        if own.is_none_or(mounts) && !copy.is_some_and(|copy| mounts(&copy.data)) {
            Fence::Abandoned
        } else {
            Fence::OnWrongVolume
        }
    }
}

/// The copy, if only its operation can finish it. A client fills an import's copy.
pub(crate) fn unfilled_copy(record: &StackDatabase) -> Option<&DatabaseCopy> {
    record.copy.as_ref().filter(|copy| !copy.is_complete && copy.origin != CopyOrigin::Import)
}

/// The volumes of the unfinished copies of a stack that is being removed. `current` is the last
/// version that was deployed, and `asked` may have been interrupted.
pub(crate) fn unfinished_volumes(current: &StackVersion, asked: &StackVersion) -> BTreeSet<String> {
    let mut volumes = BTreeSet::new();
    for (name, record) in current.controls.databases.iter().chain(&asked.controls.databases) {
        let Some(copy) = record.copy.as_ref().filter(|copy| !copy.is_complete) else { continue };
        let needs = |version: &StackVersion| {
            let record = version.controls.databases.get(name);
            record.is_some_and(|record| keeps(record, &copy.data.volume))
        };
        // During a switch, the app can write to any copy but that of an upgrade.
        let may_have_writes = needs(asked) && copy.origin != CopyOrigin::Upgrade;
        if !needs(current) && !may_have_writes {
            volumes.insert(copy.data.volume.clone());
        }
    }
    volumes
}

/// Whether a volume has the database's data, its earlier data, or a complete copy.
pub(crate) fn keeps(record: &StackDatabase, volume: &str) -> bool {
    let copy = record.copy.iter().filter(|copy| copy.is_complete).map(|copy| &copy.data);
    let previous = record.previous.iter().flat_map(|previous| &previous.data);
    record.data.iter().chain(copy).chain(previous).any(|data| data.volume == volume)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(volume: &str) -> DatabaseData {
        DatabaseData { volume: volume.to_owned(), ..DatabaseData::default() }
    }

    fn on(volume: &str) -> StackDatabase {
        StackDatabase { data: Some(data(volume)), ..StackDatabase::default() }
    }

    /// The operation `first` fills the volume `new`.
    fn copying(origin: CopyOrigin) -> StackDatabase {
        let operation = "first".to_owned();
        let copy = DatabaseCopy { data: data("new"), origin, operation, ..DatabaseCopy::default() };
        StackDatabase { copy: Some(copy), ..on("old") }
    }

    #[test]
    fn a_fence_ends_unless_a_write_could_be_lost() {
        use Fence::{Abandoned, Needed, OnWrongVolume};
        let upgrade = copying(CopyOrigin::Upgrade);
        let declared = StackDatabase { data: None, ..upgrade.clone() };
        for (case, record, pending, operation, mounted, expected) in [
            ("copying", &upgrade, None, "first", "old", Needed),
            ("given up", &upgrade, None, "other", "old", Abandoned),
            ("given up in the switch", &upgrade, Some(on("new")), "other", "new", Needed),
            ("rolling back", &upgrade, Some(on("new")), "other", "old", Needed),
            ("failed rollback", &upgrade, None, "other", "new", OnWrongVolume),
            (
                "failed rollback to the files' volume",
                &declared,
                None,
                "other",
                "new",
                OnWrongVolume,
            ),
            ("switched", &on("new"), None, "other", "new", Abandoned),
            ("outdated pod", &on("new"), None, "other", "old", OnWrongVolume),
            ("undoing", &on("new"), Some(on("old")), "other", "old", Needed),
            ("restored files", &StackDatabase::default(), None, "other", "data", Abandoned),
            ("rotating a password", &on("old"), Some(on("old")), "other", "old", Abandoned),
            ("importing", &copying(CopyOrigin::Import), None, "first", "old", Abandoned),
        ] {
            let server = FencedServer {
                stack: "shop",
                record,
                pending: pending.as_slice(),
                operations: &[operation.to_owned()].into(),
                mounts: &[format!("shop_{mounted}")],
            };
            assert_eq!(server.fence(), expected, "{case}");
        }
    }

    #[test]
    fn a_removed_stack_only_loses_copies_that_have_no_data_of_their_own() {
        let version = |record: &StackDatabase| {
            let mut version = StackVersion::default();
            version.controls.databases.insert("db".to_owned(), record.clone());
            version
        };
        let upgrade = copying(CopyOrigin::Upgrade);
        let import = copying(CopyOrigin::Import);
        let mut complete = import.clone();
        complete.copy.as_mut().unwrap().is_complete = true;

        for (case, current, asked, is_deleted) in [
            ("creating the copy", &on("old"), &upgrade, true),
            ("copying", &upgrade, &upgrade, true),
            ("switching to a fenced copy", &upgrade, &on("new"), true),
            ("switching to a writable copy", &import, &on("new"), false),
            ("a deploy arrived during the switch", &on("new"), &upgrade, false),
            ("complete", &complete, &import, false),
        ] {
            let expected = BTreeSet::from_iter(is_deleted.then(|| "new".to_owned()));
            assert_eq!(unfinished_volumes(&version(current), &version(asked)), expected, "{case}");
        }
    }
}
