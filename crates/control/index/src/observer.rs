//! Follows the problems and changes, for the leader's history.

use std::sync::Arc;
use std::time::Duration;

use pontoon_diagnosis::Finding;

use crate::demand::Need;
use crate::problem::{Change, Problem, is_from_counters};
use crate::problem_rows;
use crate::row::List;
use crate::shared::{Reader, SharedIndex};
use crate::tables::Tables;

/// A leader observes again after a failure, and may soon be elected again.
const LINGER: Duration = Duration::from_secs(60);

/// The problems of the rows that have changed: as they were, and as they are.
pub struct ProblemUpdate {
    pub former: Vec<Problem>,
    pub present: Vec<Problem>,
}

/// `problems` and `changes` return what is new since their last call, and `None` until the index is
/// built.
pub struct Observer {
    reader: Reader,
    /// The tables at their last calls.
    problems: Tables,
    changes: Tables,
}

impl Observer {
    pub fn new(index: &Arc<SharedIndex>, need: Need) -> Self {
        Self {
            reader: index.read(need, LINGER),
            problems: Tables::default(),
            changes: Tables::default(),
        }
    }

    pub fn need(&self) -> Need {
        self.reader.need
    }

    /// Whether it is too early to call an absent problem resolved: a deployment is under way, new
    /// pods are starting, a node does not report, or the nodes' counters are not all read.
    pub fn is_undecided(&self, problem: &Problem) -> bool {
        let tables = self.reader.tables.borrow();
        match problem.is_sampled {
            true if !problem.routes.is_empty() => !tables.has_routes,
            true => self.need() >= Need::Counters && !tables.has_counters,
            false => problem_rows::is_undecided(&tables, problem),
        }
    }

    pub fn problems(&mut self) -> Option<ProblemUpdate> {
        let old = catch_up(&self.reader, &mut self.problems)?;
        let ids = problem_rows::outdated(&old, &self.problems);

        // An open tab also has the counters read, but its errors would end with that tab.
        let is_wanted =
            |finding: &Finding| self.need() >= Need::Counters || !is_from_counters(finding);
        let [former, present] = [&old, &self.problems].map(|tables| {
            let rows = ids.iter().filter_map(|id| tables.row(List::Problems, id));
            rows.flat_map(|row| problem_rows::of_findings(tables, row, is_wanted)).collect()
        });
        Some(ProblemUpdate { former, present })
    }

    /// The first call returns those of the last hour.
    pub fn changes(&mut self) -> Option<Vec<Change>> {
        let old = catch_up(&self.reader, &mut self.changes)?;
        Some(problem_rows::new_changes(&old, &self.changes))
    }
}

/// Replaces `seen` by the current tables, if they are built. Returns the former ones.
fn catch_up(reader: &Reader, seen: &mut Tables) -> Option<Tables> {
    let tables = reader.tables.borrow();
    (tables.generation > 0).then(|| std::mem::replace(seen, tables.clone()))
}
