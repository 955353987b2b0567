//! Follows the problems, for the leader's history.

use std::sync::Arc;
use std::time::Duration;

use pontoon_apiserver::history::HistoryEntry;
use pontoon_diagnosis::Finding;

use crate::demand::Need;
use crate::lists::moves;
use crate::problem::{Problem, is_from_counters};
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
    /// The replicas that have moved. Some may be in the history already.
    pub moves: Vec<HistoryEntry>,
}

pub struct Observer {
    reader: Reader,
    /// The tables at the last call of [`Self::problems`].
    problems: Tables,
}

impl Observer {
    pub fn new(index: &Arc<SharedIndex>, need: Need) -> Self {
        Self { reader: index.read(need, LINGER), problems: Tables::default() }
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

    /// What is new since the last call. `None` until the index is built.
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
        let changed = self.problems.changed_since(&old, List::Moves).into_iter();
        let listed = changed.filter_map(|row| self.problems.row(List::Moves, &row.id));
        let moves = listed.filter_map(|row| moves::history_entry(row)).collect();
        Some(ProblemUpdate { former, present, moves })
    }
}

/// Replaces `seen` by the current tables, if they are built. Returns the former ones.
fn catch_up(reader: &Reader, seen: &mut Tables) -> Option<Tables> {
    let tables = reader.tables.borrow();
    (tables.generation > 0).then(|| std::mem::replace(seen, tables.clone()))
}
