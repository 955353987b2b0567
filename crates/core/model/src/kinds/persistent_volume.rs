//! PersistentVolumes.

use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::{Value, json};

use crate::defaults::{set, set_default, set_default_text, with};
use crate::names::{ANNOTATION_REPLICATION, FINALIZER_VOLUME_PROTECTION};
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::{list, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, name, string, wide};
use crate::resource::{Resource, Typed, resource, status, typed};
use crate::unsupported::{UnsupportedField, When, reject};
use crate::validate::persistent_volume;
use crate::validate::{ErrorList, FieldPath, SPEC};

/// The resource `persistentvolumes`.
pub const PERSISTENT_VOLUMES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["pv"],
    namespaced: false,
    subresources: &[status("", "v1", "PersistentVolume")],
    returns_deleted: true,
    merge: &MergeType {
        name: "PersistentVolume",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "PersistentVolumeSpec",
                    fields: &[
                        MergeField::atomic("claimRef"),
                        MergeField::of(
                            "nodeAffinity",
                            &MergeType {
                                name: "VolumeNodeAffinity",
                                fields: &[MergeField::atomic("required")],
                            },
                        ),
                    ],
                },
            ),
        ],
    },
    quantities: &[&["spec", "capacity", "*"]],
    unsupported_fields: UNSUPPORTED,
    printer: PRINTER,
    strategy: typed::<PersistentVolume>(),
    ..resource!("", "v1", "PersistentVolume", "persistentvolume", "persistentvolumes")
};

/// All sources but `csi`, `hostPath`, `local` and `nfs`, and what only other sources have.
const UNSUPPORTED: &[UnsupportedField] = &[
    reject(&["persistentVolumeReclaimPolicy"], When::Is("Recycle")),
    reject(&["local", "fsType"], When::Set),
    reject(&["awsElasticBlockStore"], When::Set),
    reject(&["azureDisk"], When::Set),
    reject(&["azureFile"], When::Set),
    reject(&["cephfs"], When::Set),
    reject(&["cinder"], When::Set),
    reject(&["fc"], When::Set),
    reject(&["flexVolume"], When::Set),
    reject(&["flocker"], When::Set),
    reject(&["gcePersistentDisk"], When::Set),
    reject(&["glusterfs"], When::Set),
    reject(&["iscsi"], When::Set),
    reject(&["photonPersistentDisk"], When::Set),
    reject(&["portworxVolume"], When::Set),
    reject(&["quobyte"], When::Set),
    reject(&["rbd"], When::Set),
    reject(&["scaleIO"], When::Set),
    reject(&["storageos"], When::Set),
    reject(&["vsphereVolume"], When::Set),
];

const PRINTER: Printer = Printer {
    columns: &[
        NAME,
        string("Capacity", "The size of the volume."),
        string("Access Modes", "Who can use the volume at the same time."),
        string("Reclaim Policy", "What happens to the data when the claim is deleted."),
        string("Status", "Whether the volume is available, bound or released."),
        string("Claim", "The claim that the volume is bound to."),
        string("StorageClass", "The class of the volume."),
        string("VolumeAttributesClass", "The class of the volume's mutable attributes."),
        string("Reason", "Why the volume is in this state."),
        AGE,
        wide("VolumeMode", "Whether the volume has a file system."),
    ],
    cells: |volume, now| {
        vec![
            name(volume),
            text(volume, "/spec/capacity/storage").into(),
            access_modes(volume, "/spec/accessModes").into(),
            text(volume, "/spec/persistentVolumeReclaimPolicy").into(),
            phase(volume).into(),
            claim(volume).into(),
            text(volume, "/spec/storageClassName").into(),
            text_or(volume, "/spec/volumeAttributesClassName", "<unset>").into(),
            text(volume, "/status/reason").into(),
            age(volume, now),
            text_or(volume, "/spec/volumeMode", "<unset>").into(),
        ]
    },
    row_conditions: |_| None,
};

/// The STATUS column of a volume or a claim.
pub(super) fn phase(object: &Value) -> &str {
    let is_terminating = !text(object, "/metadata/deletionTimestamp").is_empty();
    if is_terminating { "Terminating" } else { text(object, "/status/phase") }
}

/// The ACCESS MODES column: `RWO,RWX`.
pub(super) fn access_modes(object: &Value, pointer: &str) -> String {
    const SHORT: [(&str, &str); 4] = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let modes = list(object, pointer);
    let present = SHORT.iter().filter(|(mode, _)| modes.iter().any(|present| present == mode));
    present.map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

/// The CLAIM column: `namespace/name`.
fn claim(volume: &Value) -> String {
    let claim = text(volume, "/spec/claimRef/name");
    if claim.is_empty() {
        return String::new();
    }
    format!("{}/{claim}", text(volume, "/spec/claimRef/namespace"))
}

impl Typed for PersistentVolume {
    const RESOURCE: &'static Resource = PERSISTENT_VOLUMES;

    fn set_defaults(object: &mut Value) {
        with(object.get_mut("spec"), |spec| {
            set_default_text(spec, "persistentVolumeReclaimPolicy", "Retain");
            set_default(spec, "volumeMode", json!("Filesystem"));
            with(spec.get_mut("hostPath"), |path| set_default(path, "type", json!("")));
        });
    }

    fn prepare_for_create(object: &mut Value) {
        let created = object["metadata"]["creationTimestamp"].clone();
        set(object, "status", json!({"phase": "Pending", "lastPhaseTransitionTime": created}));
        persistent_volume::protect(object, FINALIZER_VOLUME_PROTECTION);
    }

    fn validate(&self, errors: &mut ErrorList) {
        match &self.spec {
            Some(spec) => persistent_volume::check(&SPEC, spec, errors),
            None => errors.required(&SPEC, ""),
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        if let (Some(new), Some(old)) = (&self.spec, &old.spec) {
            persistent_volume::check_update(new, old, errors);
        }

        // An older record could make a stale copy the writer.
        let record = |volume: &Self| {
            volume.metadata.annotations.as_ref()?.get(ANNOTATION_REPLICATION).cloned()
        };
        if record(self) != record(old) {
            let why = format!("only the cluster changes {ANNOTATION_REPLICATION}");
            errors.forbidden(&FieldPath::root("metadata.annotations"), &why);
        }
    }
}
