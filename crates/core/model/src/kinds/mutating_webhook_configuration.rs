//! MutatingWebhookConfigurations. Only their metadata and the types of their fields are
//! checked here: the rest needs CEL, and is in `pontoon-admission`.

use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;

use super::validating_webhook_configuration::{PRINTER, WEBHOOK_FIELDS};
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::resource::{Resource, Typed, resource, typed};

/// The resource `mutatingwebhookconfigurations`.
pub const MUTATING_WEBHOOK_CONFIGURATIONS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    categories: &["api-extensions"],
    namespaced: false,
    has_generation: true,
    counted_changes: &["/webhooks"],
    merge: &MergeType {
        name: "MutatingWebhookConfiguration",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField {
                of: &MergeType { name: "MutatingWebhook", fields: WEBHOOK_FIELDS },
                ..MergeField::by("webhooks", "name")
            },
        ],
    },
    printer: PRINTER,
    strategy: typed::<MutatingWebhookConfiguration>(),
    ..resource!(
        "admissionregistration.k8s.io",
        "v1",
        "MutatingWebhookConfiguration",
        "mutatingwebhookconfiguration",
        "mutatingwebhookconfigurations"
    )
};

impl Typed for MutatingWebhookConfiguration {
    const RESOURCE: &'static Resource = MUTATING_WEBHOOK_CONFIGURATIONS;
}
