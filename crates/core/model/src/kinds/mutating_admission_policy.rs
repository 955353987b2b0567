//! MutatingAdmissionPolicies. Only their metadata and the types of their fields are
//! checked here: the rest needs CEL, and is in `pontoon-admission`.

use k8s_openapi::api::admissionregistration::v1::MutatingAdmissionPolicy;

use super::validating_admission_policy::{PARAMETER_KIND, parameter_kind};
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::list;
use crate::printer::{AGE, NAME, Printer, age, name, number};
use crate::resource::{Resource, Typed, resource, typed};

/// The resource `mutatingadmissionpolicies`.
pub const MUTATING_ADMISSION_POLICIES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    categories: &["api-extensions"],
    namespaced: false,
    has_generation: true,
    merge: &MergeType {
        name: "MutatingAdmissionPolicy",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "MutatingAdmissionPolicySpec",
                    fields: &[
                        MergeField::by("matchConditions", "name"),
                        MergeField::atomic("matchConstraints"),
                        MergeField::atomic("paramKind"),
                    ],
                },
            ),
        ],
    },
    printer: Printer {
        columns: &[NAME, number("Mutations", "How many mutations it has."), PARAMETER_KIND, AGE],
        cells: |policy, now| {
            let count = list(policy, "/spec/mutations").len();
            vec![name(policy), count.into(), parameter_kind(policy), age(policy, now)]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<MutatingAdmissionPolicy>(),
    ..resource!(
        "admissionregistration.k8s.io",
        "v1",
        "MutatingAdmissionPolicy",
        "mutatingadmissionpolicy",
        "mutatingadmissionpolicies"
    )
};

impl Typed for MutatingAdmissionPolicy {
    const RESOURCE: &'static Resource = MUTATING_ADMISSION_POLICIES;
}
