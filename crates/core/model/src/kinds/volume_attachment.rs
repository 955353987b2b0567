//! VolumeAttachments: requests to a CSI driver to attach a volume to a node.

use k8s_openapi::api::storage::v1::VolumeAttachment;
use serde_json::{Value, json};

use crate::defaults::set;
use crate::printer::value::{flag, text};
use crate::printer::{AGE, NAME, Printer, age, boolean, name, string};
use crate::resource::{Resource, Typed, resource, status, typed};
use crate::validate::name::dns_subdomain;
use crate::validate::{ErrorList, SPEC};

/// The resource `volumeattachments`.
pub const VOLUME_ATTACHMENTS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    namespaced: false,
    subresources: &[status("storage.k8s.io", "v1", "VolumeAttachment")],
    returns_deleted: true,
    printer: Printer {
        columns: &[
            NAME,
            string("Attacher", "The CSI driver that attaches the volume."),
            string("PV", "The volume."),
            string("Node", "The node that the volume is attached to."),
            boolean("Attached", "Whether the volume is attached."),
            AGE,
        ],
        cells: |attachment, now| {
            vec![
                name(attachment),
                text(attachment, "/spec/attacher").into(),
                text(attachment, "/spec/source/persistentVolumeName").into(),
                text(attachment, "/spec/nodeName").into(),
                flag(attachment, "/status/attached").into(),
                age(attachment, now),
            ]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<VolumeAttachment>(),
    ..resource!("storage.k8s.io", "v1", "VolumeAttachment", "volumeattachment", "volumeattachments")
};

impl Typed for VolumeAttachment {
    const RESOURCE: &'static Resource = VOLUME_ATTACHMENTS;

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({"attached": false}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        if self.spec.attacher.is_empty() {
            errors.required(&SPEC.child("attacher"), "");
        }
        errors.required_name(&SPEC.child("nodeName"), &self.spec.node_name, dns_subdomain);
        let source = &self.spec.source;
        let volume = source.persistent_volume_name.as_deref().unwrap_or_default();
        if volume.is_empty() == source.inline_volume_spec.is_none() {
            let why = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
            errors.required(&SPEC.child("source"), why);
        } else if !volume.is_empty() {
            let at = SPEC.child("source");
            errors.all_invalid(&at.child("persistentVolumeName"), volume, dns_subdomain(volume));
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        errors.immutable(&SPEC, &self.spec, &old.spec);
    }
}
