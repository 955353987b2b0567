//! Stacks: Compose projects that the cluster keeps and deploys.
//! Their Rust type and its validation are in `pontoon_stack_types`.

use crate::printer::value::{integer, list, scalar, shortened, text};
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{LinkedStrategy, Resource, RoleAccess, resource, status};
use crate::stack::STACK_NAME_MAX;

/// The resource `stacks`.
pub const STACKS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    subresources: &[status("pontoon.io", "v1", "Stack")],
    has_generation: true,
    sensitive: true,
    role_access: RoleAccess::Edit,
    printer: Printer {
        columns: &[
            NAME,
            string("Latest", "The number of the newest deployment."),
            string("Phase", "The phase of that deployment."),
            string("Current", "The number of the newest deployment that has succeeded."),
            string("URLs", "Where it is reached."),
            AGE,
        ],
        cells: |stack, now| {
            let urls = list(stack, "/status/urls").iter().map(scalar).collect();
            vec![
                name(stack),
                integer(stack, "/status/latest").to_string().into(),
                text(stack, "/status/phase").into(),
                integer(stack, "/status/current").to_string().into(),
                shortened(urls, "<none>").into(),
                age(stack, now),
            ]
        },
        row_conditions: |_| None,
    },
    validate_name: |name| check_name(name, STACK_NAME_MAX),
    strategy: &LinkedStrategy { kind: "Stack" },
    ..resource!("pontoon.io", "v1", "Stack", "stack", "stacks")
};

/// Checks a name that Compose accepts for a project, and that is the value of a label.
pub(super) fn check_name(name: &str, longest: usize) -> Vec<String> {
    let is_edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_valid = name.len() <= longest
        && name.starts_with(is_edge)
        && name.ends_with(is_edge)
        && name.chars().all(|c| is_edge(c) || "-_".contains(c));
    let why = || {
        format!(
            "must have up to {longest} lower-case letters, digits, '-' and '_', and begin and end \
             with a letter or digit"
        )
    };
    Vec::from_iter((!is_valid).then(why))
}
