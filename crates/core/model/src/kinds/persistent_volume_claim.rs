//! PersistentVolumeClaims.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};

use super::persistent_volume::{access_modes, phase};
use crate::defaults::pod_spec::set_claim_defaults;
use crate::defaults::{set, with};
use crate::limit_range::CLAIM_LIMITS;
use crate::names::FINALIZER_CLAIM_PROTECTION;
use crate::patch::{CONDITIONS, MergeField, MergeType, OBJECT_META, PERSISTENT_VOLUME_CLAIM_SPEC};
use crate::pod_resources::ONE;
use crate::printer::value::{text, text_or};
use crate::printer::{AGE, NAME, Printer, age, name, string, wide};
use crate::quantity;
use crate::quota::{ObjectUsage, QuotaAmounts, QuotaUsage};
use crate::resource::{Admission, Resource, RoleAccess, Typed, resource, status, typed};
use crate::unsupported::{UnsupportedField, When, reject};
use crate::validate::{ErrorList, SPEC, csi, persistent_volume, volume_claim};

/// The resource `persistentvolumeclaims`.
pub const PERSISTENT_VOLUME_CLAIMS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["pvc"],
    subresources: &[status("", "v1", "PersistentVolumeClaim")],
    returns_deleted: true,
    merge: &MergeType {
        name: "PersistentVolumeClaim",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of("spec", &PERSISTENT_VOLUME_CLAIM_SPEC),
            MergeField::of(
                "status",
                &MergeType { name: "PersistentVolumeClaimStatus", fields: CONDITIONS },
            ),
        ],
    },
    quantities: &[
        &["spec", "resources", "*", "*"],
        &["status", "capacity", "*"],
        &["status", "allocatedResources", "*"],
    ],
    unsupported_fields: UNSUPPORTED,
    admission: &[Admission::StorageClass],
    limit_ranger: Some(&CLAIM_LIMITS),
    quota: QuotaUsage::Amounts(&AMOUNTS),
    role_access: RoleAccess::ViewAndEdit,
    printer: PRINTER,
    strategy: typed::<PersistentVolumeClaim>(),
    ..resource!(
        "",
        "v1",
        "PersistentVolumeClaim",
        "persistentvolumeclaim",
        "persistentvolumeclaims"
    )
};

/// Templates of ephemeral volumes have the same fields: see `unsupported`.
const UNSUPPORTED: &[UnsupportedField] = &[reject(&["dataSourceRef", "namespace"], When::Set)];

const PRINTER: Printer = Printer {
    columns: &[
        NAME,
        string("Status", "Whether the claim has a volume."),
        string("Volume", "The volume that the claim is bound to."),
        string("Capacity", "The size of the volume."),
        string("Access Modes", "Who can use the volume at the same time."),
        string("StorageClass", "The class that the claim requests."),
        string("VolumeAttributesClass", "The class of the volume's mutable attributes."),
        AGE,
        wide("VolumeMode", "Whether the volume has a file system."),
    ],
    cells: |claim, now| {
        let volume = text(claim, "/spec/volumeName");
        let (capacity, modes) = if volume.is_empty() {
            ("", String::new())
        } else {
            let modes = access_modes(claim, "/status/accessModes");
            (text_or(claim, "/status/capacity/storage", "0"), modes)
        };
        vec![
            name(claim),
            phase(claim).into(),
            volume.into(),
            capacity.into(),
            modes.into(),
            text(claim, "/spec/storageClassName").into(),
            text_or(claim, "/spec/volumeAttributesClassName", "<unset>").into(),
            age(claim, now),
            text_or(claim, "/spec/volumeMode", "<unset>").into(),
        ]
    },
    row_conditions: |_| None,
};

static AMOUNTS: QuotaAmounts = QuotaAmounts { include: is_storage, add: add_usage };

/// Whether a quota resource limits claims: `requests.storage`, or what is particular to a class.
pub(super) fn is_storage(name: &str) -> bool {
    name == "requests.storage" || name.contains(".storageclass.storage.k8s.io/")
}

fn add_usage(claim: &Value, usage: &mut ObjectUsage) {
    // A volume may still be growing to a size that the claim no longer requests.
    let [requested, allocated] =
        ["/spec/resources/requests/storage", "/status/allocatedResources/storage"]
            .map(|pointer| quantity::nanos(text(claim, pointer)).unwrap_or(0));
    let storage = requested.max(allocated);
    usage.amounts.insert("requests.storage".to_owned(), storage);
    let class = text(claim, "/spec/storageClassName");
    if !class.is_empty() {
        let prefix = format!("{class}.storageclass.storage.k8s.io");
        usage.amounts.insert(format!("{prefix}/requests.storage"), storage);
        usage.amounts.insert(format!("{prefix}/persistentvolumeclaims"), ONE);
    }
}

/// Makes `dataSource` and `dataSourceRef` name the same object: provisioners read either.
fn mirror_data_source(claim: &mut Value) {
    with(claim.get_mut("spec"), |spec| {
        let [source, reference] = ["dataSource", "dataSourceRef"]
            .map(|field| spec.get(field).filter(|value| value.is_object()).cloned());
        let is_plain =
            |one: &Value| csi::is_plain_source(text(one, "/apiGroup"), text(one, "/kind"));
        match (source, reference) {
            (Some(source), None) if is_plain(&source) => {
                spec.insert("dataSourceRef".to_owned(), source);
            }
            (None, Some(mut reference)) => {
                with(Some(&mut reference), |fields| _ = fields.remove("namespace"));
                spec.insert("dataSource".to_owned(), reference);
            }
            _ => {}
        }
    });
}

impl Typed for PersistentVolumeClaim {
    const RESOURCE: &'static Resource = PERSISTENT_VOLUME_CLAIMS;

    fn set_defaults(object: &mut Value) {
        with(object.get_mut("spec"), set_claim_defaults);
    }

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({"phase": "Pending"}));
        persistent_volume::protect(object, FINALIZER_CLAIM_PROTECTION);
        mirror_data_source(object);
    }

    fn prepare_for_update(new: &mut Value, _old: &Value) {
        mirror_data_source(new);
    }

    fn validate(&self, errors: &mut ErrorList) {
        match &self.spec {
            Some(spec) => volume_claim::check(&SPEC, spec, errors),
            None => errors.required(&SPEC, ""),
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        volume_claim::check_update(self, old, errors);
    }
}
