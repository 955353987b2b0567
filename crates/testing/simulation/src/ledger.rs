//! Remembers the writes that each service has acknowledged, and checks the invariants of data: no
//! such write disappears unless the user agreed, and no service starts on empty data instead.

use std::collections::BTreeMap;
use std::fmt;

/// The rows in a volume, a snapshot or a backup, oldest first. Each has a unique number.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Rows(pub Vec<u64>);

impl fmt::Debug for Rows {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} rows up to number {}", self.0.len(), self.0.last().unwrap_or(&0))
    }
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// By the names in the Compose file.
    services: BTreeMap<String, ServiceRecord>,
    last_row: u64,
}

#[derive(Default)]
struct ServiceRecord {
    acknowledged: Rows,
    /// The user has agreed to lose all rows but these, once.
    to_keep: Option<Rows>,
    losses: u32,
    has_written: bool,
}

impl Ledger {
    /// Checks the data that a service has got. Call it whenever the service could read the data.
    pub(crate) fn check(&mut self, service: &str, rows: &Rows) {
        let record = self.services.entry(service.to_owned()).or_default();
        if !rows.0.starts_with(&record.acknowledged.0) {
            let agreed = record.to_keep.take();
            let expected = agreed.as_ref().unwrap_or(&record.acknowledged);
            assert!(
                !rows.0.is_empty() || expected.0.is_empty(),
                "{service} has started on empty data in place of its {expected:?}"
            );
            assert!(
                rows.0.starts_with(&expected.0),
                "{service} has lost acknowledged writes: it has {rows:?} instead of {expected:?}"
            );
            tracing::info!(service, ?rows, "the data is replaced, as the user agreed");
            record.losses += 1;
        }
        record.acknowledged.clone_from(rows);
    }

    /// Checks the data, adds a row to it, and acknowledges that row.
    pub(crate) fn write(&mut self, service: &str, rows: &mut Rows) {
        self.check(service, rows);
        self.last_row += 1;
        rows.0.push(self.last_row);
        let record = self.services.get_mut(service).unwrap();
        record.acknowledged.0.push(self.last_row);
        record.has_written = true;
    }

    /// Lets a service go back once, to any data that starts with `to_keep`.
    pub(crate) fn agree_to_loss(&mut self, service: &str, to_keep: Rows) {
        self.services.get_mut(service).unwrap().to_keep = Some(to_keep);
    }

    /// How often the service has gone back to other data.
    pub(crate) fn losses(&self, service: &str) -> u32 {
        self.services[service].losses
    }

    /// Starts a new period for [`Self::silent_services`].
    pub(crate) fn expect_writes(&mut self) {
        self.services.values_mut().for_each(|record| record.has_written = false);
    }

    /// The services that haven't written since [`Self::expect_writes`].
    pub(crate) fn silent_services(&self) -> impl Iterator<Item = &String> {
        self.services.iter().filter(|(_, record)| !record.has_written).map(|(name, _)| name)
    }
}
