//! The limit of what a project grows to while it is loaded. `extends`, `include`, variables and
//! files that many services name each multiply a text, so one count covers all of them.

use std::cell::Cell;

const MIB: usize = 1 << 20;
const BUDGET_MIB: usize = 128;

/// The bytes that a project has taken so far.
#[derive(Debug, Default)]
pub(crate) struct Budget(Cell<usize>);

impl Budget {
    /// Counts bytes that are read or copied.
    ///
    /// # Errors
    /// If the project has become too large.
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), String> {
        self.0.set(self.0.get().saturating_add(bytes));
        if self.0.get() <= BUDGET_MIB * MIB {
            return Ok(());
        }
        Err(format!(
            "the project grows beyond {BUDGET_MIB} MiB with `extends`, `include`, variables and the \
             files that it names; split it, or put large texts into configs"
        ))
    }
}
