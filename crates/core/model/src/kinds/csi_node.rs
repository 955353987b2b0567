//! CSINodes: the drivers that are registered on each node.

use std::collections::BTreeSet;

use k8s_openapi::api::storage::v1::CSINode;

use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::list;
use crate::printer::{AGE, NAME, Printer, age, name, number};
use crate::resource::{Resource, Typed, resource, typed};
use crate::validate::name::qualified_name;
use crate::validate::{ErrorList, SPEC, csi};

/// The longest name by which a driver knows a node.
const NODE_ID_BYTES_MAX: usize = 256;

/// The resource `csinodes`.
pub const CSI_NODES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    namespaced: false,
    returns_deleted: true,
    merge: &MergeType {
        name: "CSINode",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType { name: "CSINodeSpec", fields: &[MergeField::by("drivers", "name")] },
            ),
        ],
    },
    printer: Printer {
        columns: &[NAME, number("Drivers", "How many drivers the node has."), AGE],
        cells: |node, now| {
            vec![name(node), list(node, "/spec/drivers").len().into(), age(node, now)]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<CSINode>(),
    ..resource!("storage.k8s.io", "v1", "CSINode", "csinode", "csinodes")
};

impl Typed for CSINode {
    const RESOURCE: &'static Resource = CSI_NODES;

    fn validate(&self, errors: &mut ErrorList) {
        let list = SPEC.child("drivers");
        let mut seen = BTreeSet::new();
        for (i, driver) in self.spec.drivers.iter().enumerate() {
            let at = list.index(i);
            csi::check_driver_name(&at.child("name"), &driver.name, errors);
            if driver.node_id.is_empty() {
                errors.required(&at.child("nodeID"), "");
            } else if driver.node_id.len() > NODE_ID_BYTES_MAX {
                let why = format!("must be {NODE_ID_BYTES_MAX} characters or less");
                errors.invalid(&at.child("nodeID"), &driver.node_id, &why);
            }
            let count = driver.allocatable.as_ref().and_then(|allocatable| allocatable.count);
            errors.not_negative(&at.child("allocatable").child("count"), count.map(i64::from));
            if !seen.insert(&driver.name) {
                errors.duplicate(&at.child("name"), &driver.name);
            }

            let mut keys = BTreeSet::new();
            for key in driver.topology_keys.iter().flatten() {
                if !keys.insert(key) {
                    errors.duplicate(&at, key);
                }
                errors.all_invalid(&at, key, qualified_name(key));
            }
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        for new in &self.spec.drivers {
            let old = old.spec.drivers.iter().find(|old| old.name == new.name);
            if old.is_some_and(|old| {
                old.node_id != new.node_id || old.topology_keys != new.topology_keys
            }) {
                errors.invalid(&SPEC.child("drivers"), new, "field is immutable");
            }
        }
    }
}
