//! The grants that a stack needs to attach to another stack's database.

use pontoon_compose::databases::network_name;
use pontoon_model::grant::{Grant, GrantKind, Grants};

#[must_use]
pub fn attachment_grant(owner: &str, database: &str) -> Grant {
    GrantKind::Database.of(format!("{owner}/{database}"))
}

/// All that an attached stack uses: the login, and the network on which the database is.
#[must_use]
pub fn attachment_grants(owner: &str, database: &str) -> Grants {
    [attachment_grant(owner, database), GrantKind::Network.of(network_name(owner))].into()
}
