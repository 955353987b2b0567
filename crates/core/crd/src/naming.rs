//! The status of a CRD: which of its names are free in its group, and the conditions that follow.
//! A conflict is not an error. The CRD is stored, and is served once the other one is gone.

use std::collections::BTreeSet;

use pontoon_model::conditions::{self, ConditionStatus};
use pontoon_model::resource::ALL;
use serde_json::{Value, json};

use crate::approval::Approval;
use crate::causes::{Shown, aggregate};
use crate::definition::{Definition, ESTABLISHED, Names};
use crate::json::list;

pub(crate) const TERMINATING: &str = "Terminating";

/// What a condition says.
pub(crate) struct Condition<'c> {
    pub(crate) kind: &'c str,
    pub(crate) is_true: bool,
    pub(crate) reason: &'c str,
    pub(crate) message: &'c str,
}

/// The status that a CRD should have; `None` if it has it. `all` are the stored CRDs, with or
/// without this one. The names of built-in kinds are taken, so a CRD never replaces one.
pub fn next_status<'d>(
    crd: &Definition,
    all: impl IntoIterator<Item = &'d Definition>,
    now: &str,
) -> Option<Value> {
    let mut status = if crd.status.is_object() { crd.status.clone() } else { json!({}) };
    let (names, conflict) = accept(crd, &Taken::by_others(crd, all));
    status["acceptedNames"] = json!(names);
    status["observedGeneration"] = crd.generation.into();
    let mut set = |kind, is_true, reason, message: &str| {
        Condition { kind, is_true, reason, message }.set(&mut status, crd.generation, now);
    };
    match &conflict {
        Some((reason, message)) => set("NamesAccepted", false, reason, message),
        None => set("NamesAccepted", true, "NoConflicts", "no conflicts found"),
    }
    if conflict.is_none() || crd.is_established() {
        set(ESTABLISHED, true, "InitialNamesAccepted", "the initial names have been accepted");
    } else {
        set(ESTABLISHED, false, "NotAccepted", "not all names are accepted");
    }
    if let Some(approval) = Approval::of(&crd.group, &crd.approval) {
        let (is_true, message) = (approval == Approval::Approved, approval.message(&crd.approval));
        set("KubernetesAPIApprovalPolicyConformant", is_true, approval.reason(), &message);
    }
    if crd.is_terminating && crd.has_cleanup_finalizer {
        let message = "CustomResource deletion is in progress";
        set(TERMINATING, true, "InstanceDeletionInProgress", message);
    } else if crd.is_terminating {
        set(TERMINATING, false, "InstanceDeletionCompleted", "removed all instances");
    }
    (status != crd.status).then_some(status)
}

impl Condition<'_> {
    /// Adds or replaces the condition in a status, which is an object.
    pub(crate) fn set(&self, status: &mut Value, generation: i64, now: &str) {
        let new = json!({
            "type": self.kind,
            "status": ConditionStatus::from(self.is_true),
            "reason": self.reason,
            "message": self.message,
            "lastTransitionTime": now,
            "observedGeneration": generation,
        });

        let mut conditions = list(&status["conditions"]).to_vec();
        conditions::set(&mut conditions, new);
        status["conditions"] = conditions.into();
    }
}

/// The names that other kinds of a group have.
#[derive(Default)]
struct Taken {
    resources: BTreeSet<String>,
    kinds: BTreeSet<String>,
}

impl Taken {
    fn by_others<'d>(crd: &Definition, all: impl IntoIterator<Item = &'d Definition>) -> Self {
        let mut taken = Self::default();
        for other in all.into_iter().filter(|o| o.group == crd.group && o.name != crd.name) {
            let names = other.accepted_names.clone();
            taken.resources.extend([names.plural, names.singular]);
            taken.resources.extend(names.short_names);
            taken.kinds.extend([names.kind, names.list_kind]);
        }
        for built_in in ALL.iter().filter(|built_in| built_in.group == crd.group) {
            let names = [built_in.plural, built_in.singular];
            let names = names.iter().chain(built_in.short_names);
            taken.resources.extend(names.map(|name| (*name).to_owned()));
            taken.kinds.extend([built_in.kind.to_owned(), built_in.list_kind()]);
        }
        taken
    }
}

/// The names that the CRD gets, and the reason and message of the last conflict. It keeps a name
/// that it has, also in place of one that it cannot get.
fn accept(crd: &Definition, taken: &Taken) -> (Names, Option<(&'static str, String)>) {
    let (wanted, had) = (&crd.names, &crd.accepted_names);
    let mut conflict = None;
    let mut choose = |reason, wanted: &[String], had: &[String], taken: &BTreeSet<String>| {
        let in_use = wanted.iter().filter(|name| !had.contains(name) && taken.contains(*name));
        let errors: Vec<String> =
            in_use.map(|name| format!("{} is already in use", name.as_str().show())).collect();
        if errors.is_empty() {
            return wanted.to_vec();
        }
        conflict = Some((reason, aggregate(&errors)));
        had.to_vec()
    };
    let one = std::slice::from_ref;
    let (resources, kinds) = (&taken.resources, &taken.kinds);
    let names = Names {
        plural: choose("PluralConflict", one(&wanted.plural), one(&had.plural), resources).concat(),
        singular: choose("SingularConflict", one(&wanted.singular), one(&had.singular), resources)
            .concat(),
        short_names: choose("ShortNamesConflict", &wanted.short_names, &had.short_names, resources),
        kind: choose("KindConflict", one(&wanted.kind), one(&had.kind), kinds).concat(),
        list_kind: choose("ListKindConflict", one(&wanted.list_kind), one(&had.list_kind), kinds)
            .concat(),
        categories: wanted.categories.clone(),
    };
    (names, conflict)
}
