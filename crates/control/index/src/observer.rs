//! Follows the problems and changes, for the leader's history.

use std::sync::Arc;
use std::time::Duration;

use crate::demand::Need;
use crate::problem::{Change, Problem};
use crate::problem_rows;
use crate::row::List;
use crate::shared::{Reader, SharedIndex};
use crate::tables::Tables;

/// A leader observes again after a failure, and may soon be elected again.
const LINGER: Duration = Duration::from_secs(60);

/// The generation of the tables, and the sum of the versions of some lists.
type Version = (u64, u64);

/// `problems` and `changes` return `None` until the index is built, and while there is nothing new.
pub struct Observer {
    reader: Reader,
    /// What was returned last.
    problems: Version,
    changes: Version,
}

impl Observer {
    pub fn new(index: &Arc<SharedIndex>, need: Need) -> Self {
        Self { reader: index.read(need, LINGER), problems: (0, 0), changes: (0, 0) }
    }

    pub fn need(&self) -> Need {
        self.reader.need
    }

    /// Whether it is too early to call an absent problem resolved: a deployment is under way, new
    /// pods are starting, a node does not report, or the nodes' counters are not all read.
    pub fn is_undecided(&self, problem: &Problem) -> bool {
        let tables = self.reader.tables.borrow();
        match problem.is_sampled {
            true => self.need() >= Need::Counters && !tables.has_counters,
            false => problem_rows::is_undecided(&tables, problem),
        }
    }

    pub fn problems(&mut self) -> Option<Vec<Problem>> {
        let lists = [List::Problems, List::Changes, List::Stacks];
        let tables = if_changed(&self.reader, &mut self.problems, &lists)?;

        let mut all = problem_rows::problems(&tables);
        // An open tab also has the counters read, but its errors would end with that tab.
        all.retain(|problem| self.need() >= Need::Counters || !problem.is_sampled);
        Some(all)
    }

    /// Those of the last hour.
    pub fn changes(&mut self) -> Option<Vec<Change>> {
        let tables = if_changed(&self.reader, &mut self.changes, &[List::Changes])?;
        Some(problem_rows::changes(&tables))
    }
}

/// The tables, if they are built and one of the lists has changed.
fn if_changed(reader: &Reader, seen: &mut Version, lists: &[List]) -> Option<Tables> {
    let tables = reader.tables.borrow();
    let version: Version =
        (tables.generation, lists.iter().map(|list| tables.version(*list)).sum());
    (tables.generation > 0 && std::mem::replace(seen, version) != version).then(|| tables.clone())
}
