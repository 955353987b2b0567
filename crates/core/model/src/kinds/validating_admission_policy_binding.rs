//! ValidatingAdmissionPolicyBindings. Only their metadata and the types of their fields are
//! checked here: the rest needs CEL, and is in `pontoon-admission`.

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicyBinding;
use serde_json::Value;

use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::{pairs, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Resource, Typed, resource, typed};

/// The resource `validatingadmissionpolicybindings`.
pub const VALIDATING_ADMISSION_POLICY_BINDINGS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    categories: &["api-extensions"],
    namespaced: false,
    has_generation: true,
    merge: &MergeType {
        name: "ValidatingAdmissionPolicyBinding",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "ValidatingAdmissionPolicyBindingSpec",
                    fields: &[
                        MergeField::atomic("matchResources"),
                        MergeField::atomic("paramRef"),
                        MergeField::applied_set("validationActions"),
                    ],
                },
            ),
        ],
    },
    printer: PRINTER,
    strategy: typed::<ValidatingAdmissionPolicyBinding>(),
    ..resource!(
        "admissionregistration.k8s.io",
        "v1",
        "ValidatingAdmissionPolicyBinding",
        "validatingadmissionpolicybinding",
        "validatingadmissionpolicybindings"
    )
};

pub(super) const PRINTER: Printer = Printer {
    columns: &[
        NAME,
        string("PolicyName", "The policy that it binds."),
        string("ParamRef", "The parameters that the policy gets."),
        AGE,
    ],
    cells: |binding, now| {
        let policy = text(binding, "/spec/policyName");
        let parameters = binding.pointer("/spec/paramRef").map_or("<unset>".into(), parameters);
        vec![name(binding), policy.into(), parameters, age(binding, now)]
    },
    row_conditions: |_| None,
};

fn parameters(reference: &Value) -> Value {
    match text(reference, "/name") {
        "" => pairs(reference, "/selector/matchLabels").into(),
        name => format!("{}/{name}", text_or(reference, "/namespace", "*")).into(),
    }
}

impl Typed for ValidatingAdmissionPolicyBinding {
    const RESOURCE: &'static Resource = VALIDATING_ADMISSION_POLICY_BINDINGS;
}
