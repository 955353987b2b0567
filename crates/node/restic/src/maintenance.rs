//! Forgets snapshots, prunes and checks. `rustic_core` does the last two.

use std::sync::Arc;

use rustic_core::{CheckOptions, CheckResults, Id, PruneOptions, ReadSubsetOption, TreeId};

use crate::error::{Error, Reason, Result, shortened};
use crate::halt::catching;
use crate::index::Index;
use crate::library::{self, explain};
use crate::lock::{Access, Lock};
use crate::requests::Subset;
use crate::results::{Checked, Phase, Pruned};
use crate::session::{Damage, Session};
use crate::snapshots;
use crate::store::Kind;

/// The library's panic if its own threads are late, and how often a check begins again after it.
const INDEX_IN_USE: &str = "index still in use";
const CHECK_RETRIES: usize = 5;

pub(crate) fn forget(session: &Arc<Session>, snapshots: &[String]) -> Result<()> {
    let parse = |text: &String| {
        let message = format!("{} is not the whole id of a snapshot", shortened(text));
        text.parse::<Id>().map_err(|_| Error::new(Reason::Invalid, message))
    };
    let ids = snapshots.iter().map(parse).collect::<Result<Vec<_>>>()?;

    // The lock only spares a running prune or `restic check` a snapshot that vanishes.
    let _lock = Lock::acquire_if_possible(session)?;
    ids.into_iter().try_for_each(|id| session.store.remove(Kind::Snapshot, id))
}

/// Removes unused packs, and rewrites up to `repack_bytes` from those that are partly used.
pub(crate) fn prune(session: &Arc<Session>, repack_bytes: u64) -> Result<Pruned> {
    let lock = Lock::acquire(session, Access::Exclusive)?;
    session.meter.begin(Phase::Pruning, None);
    let size_before = data_size(session)?;
    if Index::load(session, Damage::Fail)?.has_tree_as_data() {
        let message = "another program has saved a file that equals a directory's listing, which \
                       Pontoon cannot prune safely; run `restic prune`";
        return Err(Error::new(Reason::Foreign, message));
    }

    // restic does not know the library's marks on packs that are to be deleted later.
    let mut options = PruneOptions::default().instant_delete(true);
    options.max_repack = repack_bytes.to_string().parse().map_err(Error::crashed)?;
    let repository = library::open(session, Some(&lock.fence))?;
    let plan = repository.prune_plan(&options).map_err(|error| explain(session.halt(), &error))?;

    // Had the lock been lost, the packs of a running backup would look abandoned.
    lock.fence.check()?;
    repository.prune(&options, plan).map_err(|error| explain(session.halt(), &error))?;
    session.store.retry(|storage| storage.sweep())?;

    let size = data_size(session)?;
    Ok(Pruned { freed: size_before.saturating_sub(size), size })
}

pub(crate) fn check(session: &Arc<Session>, data: Option<Subset>) -> Result<Checked> {
    let mut options = CheckOptions::default();
    if let Some(Subset { part, of }) = data {
        if of == 0 {
            return Err(Error::new(Reason::Invalid, "the data cannot be checked in 0 parts"));
        }
        options = options.read_data(true).read_data_subset(ReadSubsetOption::IdSubSet((part, of)));
    }

    // Snapshots, index and packs are listed in the opposite order of their writing, so a running
    // backup does not look like damage.
    let _lock = Lock::acquire_if_possible(session)?;
    session.meter.begin(Phase::Checking, None);
    let snapshots = snapshots::load(session, Damage::Fail)?;
    let trees: Vec<_> = snapshots.iter().map(|snapshot| snapshot.tree).collect();
    check_patiently(options, |options| catching(|| find_damage(session, options, &trees)))?;

    let snapshots = trees.len() as u64;
    Ok(Checked { snapshots, size: data_size(session)?, read: session.meter.bytes() })
}

/// Before it reads the data, the library gives the threads that have read the trees 100 ms to end,
/// and then panics. They take longer on a busy node, or if one of them has met damage. A check
/// without the data finds such damage, and does not wait for them.
fn check_patiently(
    options: CheckOptions,
    mut run: impl FnMut(CheckOptions) -> Result<()>,
) -> Result<()> {
    for _ in 0..CHECK_RETRIES {
        match run(options) {
            Err(error) if error.message.contains(INDEX_IN_USE) => run(CheckOptions::default())?,
            result => return result,
        }
    }
    run(options)
}

/// Runs the library's check, and fails with its first finding.
fn find_damage(session: &Session, options: CheckOptions, trees: &[TreeId]) -> Result<()> {
    let results = library::open(session, None)?.check_with_trees(options, trees.to_vec());
    let results = results.map_err(|error| explain(session.halt(), &error))?;
    session.halt().check()?;

    // The library does not export the levels of its findings. Packs without an index are warnings.
    let mut faults = results.0.into_iter().filter_map(|finding| {
        let text = finding.1.to_string();
        CheckResults(vec![finding]).is_ok().is_err().then_some(text)
    });
    let Some(first) = faults.next() else { return Ok(()) };

    let (first, count) = (library::summary(&first), faults.count() + 1);
    Err(Error::damaged(format!("{first} (1 of {count} findings)")))
}

fn data_size(session: &Session) -> Result<u64> {
    Ok(session.store.list(Kind::Pack)?.iter().map(|(_, pack)| pack.size).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a check passes after this many panics, and which of its runs read the data.
    fn check_after(mut panics: usize) -> (bool, Vec<bool>) {
        let mut runs = Vec::new();
        let result = check_patiently(CheckOptions::default().read_data(true), |options| {
            runs.push(options.read_data);
            if !options.read_data || panics == 0 {
                return Ok(());
            }

            panics -= 1;
            Err(Error::crashed(INDEX_IN_USE))
        });
        (result.is_ok(), runs)
    }

    #[test]
    fn a_check_passes_only_after_it_has_read_the_data() {
        assert_eq!(check_after(0), (true, vec![true]));
        assert_eq!(check_after(1), (true, vec![true, false, true]));
        assert!(check_after(CHECK_RETRIES).0);
        assert!(!check_after(CHECK_RETRIES + 1).0);
    }
}
