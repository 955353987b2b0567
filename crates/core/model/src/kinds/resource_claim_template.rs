//! ResourceClaimTemplates. This cluster stores them only: no pod can use one.

use k8s_openapi::api::resource::v1::ResourceClaimTemplate;
use serde_json::Value;

use crate::defaults::devices::set_claim_defaults;
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::{AGE, NAME, Printer, age, name};
use crate::resource::{Resource, RoleAccess, Typed, resource, typed};
use crate::validate::{ErrorList, SPEC, devices};

/// The resource `resourceclaimtemplates`.
pub const RESOURCE_CLAIM_TEMPLATES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    returns_deleted: true,
    merge: &MergeType {
        name: "ResourceClaimTemplate",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "ResourceClaimTemplateSpec",
                    fields: &[MergeField::of("metadata", &OBJECT_META)],
                },
            ),
        ],
    },
    role_access: RoleAccess::ViewAndEdit,
    printer: Printer {
        columns: &[NAME, AGE],
        cells: |template, now| vec![name(template), age(template, now)],
        row_conditions: |_| None,
    },
    strategy: typed::<ResourceClaimTemplate>(),
    ..resource!(
        "resource.k8s.io",
        "v1",
        "ResourceClaimTemplate",
        "resourceclaimtemplate",
        "resourceclaimtemplates"
    )
};

impl Typed for ResourceClaimTemplate {
    const RESOURCE: &'static Resource = RESOURCE_CLAIM_TEMPLATES;

    fn set_defaults(object: &mut Value) {
        if let Some(claim) = object.get_mut("spec") {
            set_claim_defaults(claim);
        }
    }

    fn validate(&self, errors: &mut ErrorList) {
        let claim = self.spec.as_ref().and_then(|spec| spec.spec.as_ref());
        devices::check_claim(&SPEC.child("spec"), claim, errors);
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        // Clients in Go add empty metadata.
        let parts = |template: &Self| {
            let spec = template.spec.clone().unwrap_or_default();
            (spec.metadata.unwrap_or_default(), spec.spec)
        };
        if parts(self) != parts(old) {
            errors.invalid(&SPEC, &self.spec, "field is immutable");
        }
    }
}
