//! ValidatingAdmissionPolicies. Only their metadata and the types of their fields are
//! checked here: the rest needs CEL, and is in `pontoon-admission`.

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use serde_json::{Value, json};

use crate::defaults::set;
use crate::patch::{Atomic, MergeField, MergeType, OBJECT_META};
use crate::printer::value::{list, text};
use crate::printer::{AGE, Column, NAME, Printer, age, name, number, string};
use crate::resource::{Resource, Typed, resource, status, typed};

/// The resource `validatingadmissionpolicies`.
pub const VALIDATING_ADMISSION_POLICIES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    categories: &["api-extensions"],
    namespaced: false,
    has_generation: true,
    subresources: &[status("admissionregistration.k8s.io", "v1", "ValidatingAdmissionPolicy")],
    status_metadata: &[],
    merge: &MergeType {
        name: "ValidatingAdmissionPolicy",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "ValidatingAdmissionPolicySpec",
                    fields: &[
                        MergeField::by("matchConditions", "name"),
                        MergeField::atomic("matchConstraints"),
                        MergeField::atomic("paramKind"),
                        MergeField { atomic: Atomic::Map, ..MergeField::by("variables", "name") },
                    ],
                },
            ),
            MergeField::of(
                "status",
                &MergeType {
                    name: "ValidatingAdmissionPolicyStatus",
                    fields: &[MergeField::applied_by("conditions", &["type"])],
                },
            ),
        ],
    },
    printer: Printer {
        columns: &[
            NAME,
            number("Validations", "How many validations it has."),
            PARAMETER_KIND,
            AGE,
        ],
        cells: |policy, now| {
            let count = list(policy, "/spec/validations").len();
            vec![name(policy), count.into(), parameter_kind(policy), age(policy, now)]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<ValidatingAdmissionPolicy>(),
    ..resource!(
        "admissionregistration.k8s.io",
        "v1",
        "ValidatingAdmissionPolicy",
        "validatingadmissionpolicy",
        "validatingadmissionpolicies"
    )
};

pub(super) const PARAMETER_KIND: Column = string("ParamKind", "The kind of its parameters.");

/// The cell of [`PARAMETER_KIND`].
pub(super) fn parameter_kind(policy: &Value) -> Value {
    policy.pointer("/spec/paramKind").map_or("<unset>".into(), |kind| {
        format!("{}/{}", text(kind, "/apiVersion"), text(kind, "/kind")).into()
    })
}

impl Typed for ValidatingAdmissionPolicy {
    const RESOURCE: &'static Resource = VALIDATING_ADMISSION_POLICIES;

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({}));
    }
}
