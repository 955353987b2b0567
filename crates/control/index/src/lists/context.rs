//! What the rows of all lists are computed from.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_cache::{Cache, CachedObject};
use pontoon_diagnosis::Clock;
use pontoon_diagnosis::warnings::Warnings;

use crate::host_errors::HostErrors;
use crate::losses::Losses;
use crate::paths::Paths;
use crate::relations::Relations;
use crate::route_errors::RouteErrors;
use crate::row::Row;
use crate::source::Reports;
use crate::tables::Tables;

/// What rows are computed from.
pub(crate) struct Context<'c> {
    pub cache: &'c Cache,
    pub tables: &'c Tables,
    pub relations: &'c Relations,
    pub warnings: &'c Warnings,
    pub host_errors: &'c HostErrors,
    pub route_errors: &'c RouteErrors,
    pub reports: &'c Reports,
    pub losses: &'c Losses,
    pub paths: &'c Paths,
    pub clock: Clock,
}

/// The rows of an object in a list, and in `moves`.
#[derive(Default)]
pub(crate) struct Rows {
    pub own: Vec<Arc<Row>>,
    pub moved: Option<Arc<Row>>,
}

impl Rows {
    pub(super) fn one(row: Arc<Row>) -> Self {
        Self { own: vec![row], moved: None }
    }
}

/// A cell of `kubectl get`.
pub(super) fn printed(entry: &CachedObject, column: &str) -> Option<String> {
    let printer = &entry.object.resource.printer;
    let position = printer.columns.iter().position(|one| one.name == column)?;
    let (object, _) = entry.object.value_and_managed_fields().ok()?;
    let cells = (printer.cells)(&object, Timestamp::UNIX_EPOCH);
    cells.get(position)?.as_str().map(str::to_owned)
}
