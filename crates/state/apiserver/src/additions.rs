//! What the transaction of a write does besides writing its object.

use pontoon_model::object::Object;
use pontoon_store::{Compare, Op, Put, Txn};
use tokio::sync::MutexGuard;

/// What the transaction of a write contains in addition: conditions on other objects, such as the
/// quotas of the namespace, and writes to them.
#[derive(Debug, Default)]
pub(crate) struct TxnAdditions<'t> {
    pub(crate) conditions: Vec<Compare>,
    pub(crate) writes: Vec<Op>,
    /// Is held until the transaction is committed.
    pub(crate) _guard: Option<MutexGuard<'t, ()>>,
}

impl TxnAdditions<'_> {
    /// Writes the new version of another object, unless that was changed or deleted meanwhile.
    pub(crate) fn replace(&mut self, object: &Object) {
        let revision = object.meta.resource_version;
        self.conditions.push(Compare::unchanged(object.key(), revision));
        self.writes.push(Op::Put(Put::new(object.key(), object.stored())));
    }

    /// Adds them to a transaction. A dry run only checks the conditions.
    pub(crate) fn add_to(&self, txn: &mut Txn, dry_run: bool) {
        txn.compare.extend(self.conditions.iter().cloned());
        if !dry_run {
            txn.success.extend(self.writes.iter().cloned());
        }
    }
}
