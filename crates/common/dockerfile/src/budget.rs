//! The limit on the work of planning. Variables let a short Dockerfile stand for gigabytes.

use std::cell::Cell;
use std::rc::Rc;

const BYTES_MAX: usize = 64 << 20;

/// Counts the bytes that are produced, before they are. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget(Rc<Cell<usize>>);

impl Budget {
    pub(crate) fn charge(&self, bytes: usize) -> Result<(), String> {
        self.0.set(self.0.get().saturating_add(bytes));
        if self.0.get() > BYTES_MAX {
            return Err("the steps are larger than 64 MiB with their variables".to_owned());
        }
        Ok(())
    }
}
