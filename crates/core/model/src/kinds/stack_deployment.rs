//! StackDeployments: the history of a stack.
//! Their Rust type and its validation are in `pontoon_stack_types`.

use super::stack::check_name;
use crate::printer::value::text;
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{LinkedStrategy, Resource, resource, status};
use crate::validate::name::LABEL_MAX;

/// The resource `stackdeployments`.
pub const STACK_DEPLOYMENTS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    subresources: &[status("pontoon.io", "v1", "StackDeployment")],
    sensitive: true,
    printer: Printer {
        columns: &[
            NAME,
            string("Phase", "How far it has come, or how it has ended."),
            string("User", "Who has asked for it."),
            string("Commit", "The commit that was built."),
            AGE,
        ],
        cells: |deployment, now| {
            let commit = text(deployment, "/spec/version/commit").chars().take(12);
            vec![
                name(deployment),
                text(deployment, "/status/phase").into(),
                text(deployment, "/spec/user").into(),
                String::from_iter(commit).into(),
                age(deployment, now),
            ]
        },
        row_conditions: |_| None,
    },
    validate_name: |name| check_name(name, LABEL_MAX),
    strategy: &LinkedStrategy { kind: "StackDeployment" },
    ..resource!("pontoon.io", "v1", "StackDeployment", "stackdeployment", "stackdeployments")
};
