//! Describes copies and earlier data to users. Pure.

use pontoon_compose::databases::DatabaseService;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{CopyOrigin, DatabaseCopy, PreviousData};

/// Completes "the copy is …".
pub(crate) fn origin(origin: &CopyOrigin) -> String {
    match origin {
        CopyOrigin::Import => "for an import".to_owned(),
        CopyOrigin::Upgrade => "for an upgrade".to_owned(),
        CopyOrigin::Restore(time) => format!("restored to {time:.0}"),
        CopyOrigin::Clone(source) => format!("cloned from {source}"),
    }
}

/// The origin, and the image if it isn't the database's. `db ls` moves that to its image column.
pub(crate) fn listed_copy(copy: &DatabaseCopy, database: &DatabaseService) -> String {
    let origin = origin(&copy.origin);
    if copy.data.image == database.data.image {
        return origin;
    }
    format!("{origin}, with the image {}", copy.data.image)
}

/// Such as `postgres:17, before the upgrade at 2027-01-03T14:02:00Z`.
pub(crate) fn previous(previous: &PreviousData, database: &DatabaseService) -> String {
    let data = previous.data.as_ref().or(database.declared.as_ref()).unwrap_or(&database.data);
    let change = match previous.replaced_by {
        CopyOrigin::Import => "import",
        CopyOrigin::Upgrade => "upgrade",
        CopyOrigin::Restore(_) => "restore",
        CopyOrigin::Clone(_) => "clone",
    };
    format!("{}, before the {change} at {:.0}", data.image, previous.switched_at)
}

/// A `db` command that works in any directory, in backticks.
pub(crate) fn command(words: &str, service: &str, stack: &StackName) -> String {
    format!("`pontoon db {words} {service} --stack {}`", stack.argument())
}
