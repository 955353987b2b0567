//! The limit of what a project grows to while it is loaded. `extends`, `include`, variables and
//! files that many services name each multiply a text, so one count covers all of them.

use std::cell::Cell;

const MIB: usize = 1 << 20;
const BUDGET_MIB: usize = 128;

/// The bytes that a project has taken so far.
#[derive(Debug)]
pub(crate) struct Budget {
    spent: Cell<usize>,
    mib: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self::of_mib(BUDGET_MIB)
    }
}

impl Budget {
    pub(crate) fn of_mib(mib: usize) -> Self {
        Self { spent: Cell::new(0), mib }
    }

    /// Counts bytes that are read or copied.
    ///
    /// # Errors
    /// If the project has become too large.
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), String> {
        self.spent.set(self.spent.get().saturating_add(bytes));
        let mib = self.mib;
        if self.spent.get() <= mib * MIB {
            return Ok(());
        }
        Err(format!(
            "the project grows beyond {mib} MiB once `extends`, `include`, variables and \
             referenced files are expanded; split the project, or move large values into configs"
        ))
    }
}
