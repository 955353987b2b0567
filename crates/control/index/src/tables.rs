//! The rows of all lists. A copy costs almost nothing, so tabs read one while the index goes on.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use crate::kinds::Kinds;
use crate::row::{List, Row};

/// The lists that are kept. The others are computed from these for each query.
const KEPT: usize = List::Problems as usize + 1;

/// The sums of pods that have not finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    pub pods: i64,
    pub ready: i64,
    pub cpu_millis: i128,
    pub memory_bytes: i128,
}

#[derive(Clone, Debug, Default)]
pub struct Tables {
    /// By id. `problems` has the rows of other lists that are problems for some user.
    rows: [OrdMap<Arc<str>, Arc<Row>>; KEPT],
    /// How often each list has changed.
    versions: [u64; KEPT],
    pub kinds: Kinds,
    pub namespaces: OrdSet<String>,
    /// By namespace. Only pods that have a node request something.
    pub loads: OrdMap<String, Load>,
    /// Grows whenever the index is built; 0 before that.
    pub generation: u64,
    /// Whether the rows of hosts are from a complete reading of the nodes' counters.
    pub has_counters: bool,
    /// The same for the statistics of routes.
    pub has_routes: bool,
    /// The number of the last request for current rows that these answer.
    pub answered: u64,
}

impl Tables {
    /// The rows whose ids begin with a prefix, in their order.
    pub fn rows<'t>(
        &'t self,
        list: List,
        prefix: &str,
    ) -> impl Iterator<Item = &'t Arc<Row>> + use<'t> {
        let prefix: Arc<str> = prefix.into();
        let rows = self.rows.get(list as usize).map(|rows| rows.range(Arc::clone(&prefix)..));
        let rows = rows.into_iter().flatten();
        rows.take_while(move |(id, _)| prefix.is_empty() || id.starts_with(&*prefix))
            .map(|(_, row)| row)
    }

    pub fn row(&self, list: List, id: &str) -> Option<&Arc<Row>> {
        self.rows.get(list as usize)?.get(id)
    }

    pub fn version(&self, list: List) -> u64 {
        self.versions.get(list as usize).copied().unwrap_or(0)
    }

    /// The rows of a kept list that are new, changed or gone since an earlier copy.
    pub(crate) fn changed_since<'t>(&'t self, earlier: &'t Self, list: List) -> Vec<&'t Arc<Row>> {
        let differences = earlier.rows[list as usize].diff(&self.rows[list as usize]);
        let rows = differences.map(|difference| match difference {
            DiffItem::Add(_, row)
            | DiffItem::Update { new: (_, row), .. }
            | DiffItem::Remove(_, row) => row,
        });
        rows.collect()
    }

    /// Whether a copy has all changes of rows.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.generation, self.versions, self.kinds.version, self.answered)
            == (other.generation, other.versions, other.kinds.version, other.answered)
    }

    /// Replaces the rows whose ids begin with a prefix. Returns the former ones if they differ.
    pub(crate) fn replace(
        &mut self,
        list: List,
        prefix: &str,
        new: &[Arc<Row>],
    ) -> Option<Vec<Arc<Row>>> {
        let old: Vec<Arc<Row>> = self.rows(list, prefix).cloned().collect();
        if old.len() == new.len() && new.iter().all(|row| self.row(list, &row.id) == Some(row)) {
            return None;
        }
        let rows = &mut self.rows[list as usize];
        for row in &old {
            rows.remove(&*row.id);
        }
        for row in new {
            rows.insert(Arc::clone(&row.id), Arc::clone(row));
        }
        self.versions[list as usize] += 1;
        if list < List::Pods || matches!(list, List::Configs | List::Stacks) {
            let may_be_problem = |row: &&Arc<Row>| row.findings.iter().any(|one| one.is_problem);
            let problems = Vec::from_iter(new.iter().filter(may_be_problem).cloned());
            self.replace(List::Problems, prefix, &problems);
        }
        Some(old)
    }
}
