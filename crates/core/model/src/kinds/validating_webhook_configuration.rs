//! ValidatingWebhookConfigurations. Only their metadata and the types of their fields are
//! checked here: the rest needs CEL, and is in `pontoon-admission`.

use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;

use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::list;
use crate::printer::{AGE, NAME, Printer, age, name, number};
use crate::resource::{Resource, Typed, resource, typed};

/// The resource `validatingwebhookconfigurations`.
pub const VALIDATING_WEBHOOK_CONFIGURATIONS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    categories: &["api-extensions"],
    namespaced: false,
    has_generation: true,
    counted_changes: &["/webhooks"],
    merge: &MergeType {
        name: "ValidatingWebhookConfiguration",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField {
                of: &MergeType { name: "ValidatingWebhook", fields: WEBHOOK_FIELDS },
                ..MergeField::by("webhooks", "name")
            },
        ],
    },
    printer: PRINTER,
    strategy: typed::<ValidatingWebhookConfiguration>(),
    ..resource!(
        "admissionregistration.k8s.io",
        "v1",
        "ValidatingWebhookConfiguration",
        "validatingwebhookconfiguration",
        "validatingwebhookconfigurations"
    )
};

/// How the fields of a webhook of either kind are merged.
pub(super) const WEBHOOK_FIELDS: &[MergeField] = &[
    MergeField::by("matchConditions", "name"),
    MergeField::atomic("namespaceSelector"),
    MergeField::atomic("objectSelector"),
];

pub(super) const PRINTER: Printer = Printer {
    columns: &[NAME, number("Webhooks", "How many webhooks it has."), AGE],
    cells: |object, now| {
        vec![name(object), list(object, "/webhooks").len().into(), age(object, now)]
    },
    row_conditions: |_| None,
};

impl Typed for ValidatingWebhookConfiguration {
    const RESOURCE: &'static Resource = VALIDATING_WEBHOOK_CONFIGURATIONS;
}
