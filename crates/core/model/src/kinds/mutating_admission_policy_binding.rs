//! MutatingAdmissionPolicyBindings. Only their metadata and the types of their fields are
//! checked here: the rest needs CEL, and is in `pontoon-admission`.

use k8s_openapi::api::admissionregistration::v1::MutatingAdmissionPolicyBinding;

use super::validating_admission_policy_binding::PRINTER;
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::resource::{Resource, Typed, resource, typed};

/// The resource `mutatingadmissionpolicybindings`.
pub const MUTATING_ADMISSION_POLICY_BINDINGS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    categories: &["api-extensions"],
    namespaced: false,
    has_generation: true,
    merge: &MergeType {
        name: "MutatingAdmissionPolicyBinding",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "MutatingAdmissionPolicyBindingSpec",
                    fields: &[MergeField::atomic("matchResources"), MergeField::atomic("paramRef")],
                },
            ),
        ],
    },
    printer: PRINTER,
    strategy: typed::<MutatingAdmissionPolicyBinding>(),
    ..resource!(
        "admissionregistration.k8s.io",
        "v1",
        "MutatingAdmissionPolicyBinding",
        "mutatingadmissionpolicybinding",
        "mutatingadmissionpolicybindings"
    )
};

impl Typed for MutatingAdmissionPolicyBinding {
    const RESOURCE: &'static Resource = MUTATING_ADMISSION_POLICY_BINDINGS;
}
