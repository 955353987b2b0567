//! CSIStorageCapacities: where a StorageClass has room for new volumes.

use k8s_openapi::api::storage::v1::CSIStorageCapacity;

use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::{text, text_or};
use crate::printer::{NAME, Printer, name, string};
use crate::resource::{Resource, Typed, resource, typed};
use crate::validate::name::dns_subdomain;
use crate::validate::{ErrorList, FieldPath, check_quantity, label_selector};

/// The resource `csistoragecapacities`.
pub const CSI_STORAGE_CAPACITIES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    merge: &MergeType {
        name: "CSIStorageCapacity",
        fields: &[MergeField::of("metadata", &OBJECT_META), MergeField::atomic("nodeTopology")],
    },
    quantities: &[&["capacity"], &["maximumVolumeSize"]],
    printer: Printer {
        columns: &[
            NAME,
            string("StorageClassName", "The class that the capacity is for."),
            string("Capacity", "The free capacity."),
        ],
        cells: |capacity, _| {
            vec![
                name(capacity),
                text(capacity, "/storageClassName").into(),
                text_or(capacity, "/capacity", "<unset>").into(),
            ]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<CSIStorageCapacity>(),
    ..resource!(
        "storage.k8s.io",
        "v1",
        "CSIStorageCapacity",
        "csistoragecapacity",
        "csistoragecapacities"
    )
};

impl Typed for CSIStorageCapacity {
    const RESOURCE: &'static Resource = CSI_STORAGE_CAPACITIES;

    fn validate(&self, errors: &mut ErrorList) {
        if let Some(selector) = &self.node_topology {
            label_selector(&FieldPath::root("nodeTopology"), selector, errors);
        }
        let at = FieldPath::root("storageClassName");
        errors.required_name(&at, &self.storage_class_name, dns_subdomain);
        for (field, size) in
            [("capacity", &self.capacity), ("maximumVolumeSize", &self.maximum_volume_size)]
        {
            if let Some(size) = size {
                check_quantity(&FieldPath::root(field), &size.0, errors);
            }
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        let at = FieldPath::root("storageClassName");
        errors.immutable(&at, &self.storage_class_name, &old.storage_class_name);
        errors.immutable(&FieldPath::root("nodeTopology"), &self.node_topology, &old.node_topology);
    }
}
