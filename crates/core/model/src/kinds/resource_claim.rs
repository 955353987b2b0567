//! ResourceClaims. This cluster stores them only: no pod can use one.

mod quota;

use k8s_openapi::api::resource::v1::ResourceClaim;
use serde_json::{Value, json};

use crate::defaults::devices::set_claim_defaults;
use crate::defaults::set;
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::list;
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::quota::QuotaUsage;
use crate::resource::{Resource, RoleAccess, Typed, resource, status, typed};
use crate::validate::{ErrorList, SPEC, devices};

/// The resource `resourceclaims`.
pub const RESOURCE_CLAIMS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    subresources: &[status("resource.k8s.io", "v1", "ResourceClaim")],
    returns_deleted: true,
    status_metadata: &[],
    merge: &MergeType {
        name: "ResourceClaim",
        fields: &[MergeField::of("metadata", &OBJECT_META), MergeField::of("status", &STATUS)],
    },
    quota: QuotaUsage::Amounts(&quota::AMOUNTS),
    role_access: RoleAccess::ViewAndEdit,
    printer: Printer {
        columns: &[NAME, string("State", "Whether it has devices, and a user."), AGE],
        cells: |claim, now| vec![name(claim), state(claim).into(), age(claim, now)],
        row_conditions: |_| None,
    },
    strategy: typed::<ResourceClaim>(),
    ..resource!("resource.k8s.io", "v1", "ResourceClaim", "resourceclaim", "resourceclaims")
};

static STATUS: MergeType = MergeType {
    name: "ResourceClaimStatus",
    fields: &[
        MergeField::of(
            "allocation",
            &MergeType { name: "AllocationResult", fields: &[MergeField::atomic("nodeSelector")] },
        ),
        MergeField {
            of: &MergeType {
                name: "AllocatedDeviceStatus",
                fields: &[
                    MergeField::applied_by("conditions", &["type"]),
                    MergeField::atomic("data"),
                ],
            },
            ..MergeField::applied_by("devices", &["device", "driver", "pool", "shareID"])
        },
        MergeField::by("reservedFor", "uid"),
    ],
};

fn state(claim: &Value) -> String {
    let is_deleted = claim.pointer("/metadata/deletionTimestamp").is_some();
    let is_allocated = claim.pointer("/status/allocation").is_some();
    let states = [
        is_deleted.then_some("deleted"),
        (!is_deleted && !is_allocated).then_some("pending"),
        is_allocated.then_some("allocated"),
        (is_allocated && !list(claim, "/status/reservedFor").is_empty()).then_some("reserved"),
    ];
    states.into_iter().flatten().collect::<Vec<_>>().join(",")
}

impl Typed for ResourceClaim {
    const RESOURCE: &'static Resource = RESOURCE_CLAIMS;

    fn set_defaults(object: &mut Value) {
        set_claim_defaults(object);
    }

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        devices::check_claim(&SPEC, self.spec.as_ref(), errors);
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        errors.immutable(&SPEC, &self.spec, &old.spec);
    }
}
