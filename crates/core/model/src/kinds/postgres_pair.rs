//! PostgresPairs: the two servers of a database that has a standby.

use crate::postgres_pair::PostgresPair;
use crate::printer::value::text;
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Resource, RoleAccess, Typed, resource, status, typed};
use crate::validate::{ErrorList, SPEC};

/// The resource `postgrespairs`.
pub const POSTGRES_PAIRS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    subresources: &[status("pontoon.io", "v1", "PostgresPair")],
    role_access: RoleAccess::View,
    printer: Printer {
        columns: &[
            NAME,
            string("Primary", "The node of the primary."),
            string("Standby", "The node of the standby."),
            AGE,
        ],
        cells: |pair, now| {
            vec![
                name(pair),
                text(pair, "/status/record/primary/node").into(),
                text(pair, "/status/record/standby/node").into(),
                age(pair, now),
            ]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<PostgresPair>(),
    ..resource!("pontoon.io", "v1", "PostgresPair", "postgrespair", "postgrespairs")
};

impl Typed for PostgresPair {
    const RESOURCE: &'static Resource = POSTGRES_PAIRS;

    fn validate(&self, errors: &mut ErrorList) {
        let peer = &self.spec.peer;
        if peer.node == self.spec.home.node {
            errors.invalid(&SPEC.child("peer"), &peer.node, "must be on another node than `home`");
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        errors.immutable(&SPEC.child("home"), &self.spec.home, &old.spec.home);
        errors.immutable(&SPEC.child("peer"), &self.spec.peer, &old.spec.peer);
        errors.immutable(&SPEC.child("firstEpoch"), &self.spec.first_epoch, &old.spec.first_epoch);
    }
}
