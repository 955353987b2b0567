//! ResourceSlices. Drivers publish their devices in them; this cluster stores them only.

use std::collections::BTreeSet;

use k8s_openapi::api::resource::v1::{ResourceSlice, ResourceSliceSpec};

use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::text;
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Resource, Typed, resource, typed};
use crate::validate::name::dns_subdomain;
use crate::validate::{ErrorList, SPEC, devices};

/// The resource `resourceslices`.
pub const RESOURCE_SLICES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    namespaced: false,
    has_generation: true,
    returns_deleted: true,
    quantities: &[
        &["spec", "devices", "*", "capacity", "*", "value"],
        &["spec", "devices", "*", "consumesCounters", "*", "counters", "*", "value"],
        &["spec", "sharedCounters", "*", "counters", "*", "value"],
    ],
    selectable_fields: &["spec.driver", "spec.nodeName"],
    merge: &MergeType {
        name: "ResourceSlice",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "ResourceSliceSpec",
                    fields: &[MergeField::atomic("nodeSelector")],
                },
            ),
        ],
    },
    printer: Printer {
        columns: &[
            NAME,
            string("Node", "The node that has the devices."),
            string("Driver", "The driver of the devices."),
            string("Pool", "The pool of which they are a part."),
            AGE,
        ],
        cells: |slice, now| {
            vec![
                name(slice),
                text(slice, "/spec/nodeName").into(),
                text(slice, "/spec/driver").into(),
                text(slice, "/spec/pool/name").into(),
                age(slice, now),
            ]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<ResourceSlice>(),
    ..resource!("resource.k8s.io", "v1", "ResourceSlice", "resourceslice", "resourceslices")
};

impl Typed for ResourceSlice {
    const RESOURCE: &'static Resource = RESOURCE_SLICES;

    fn validate(&self, errors: &mut ErrorList) {
        let ResourceSliceSpec { driver, pool, .. } = &self.spec;
        errors.required_name(&SPEC.child("driver"), &driver.to_lowercase(), dns_subdomain);
        let at = SPEC.child("pool");
        for part in pool.name.split('/') {
            errors.required_name(&at.child("name"), part, dns_subdomain);
        }
        if pool.resource_slice_count <= 0 {
            let why = "must be greater than zero";
            errors.invalid(&at.child("resourceSliceCount"), pool.resource_slice_count, why);
        }
        errors.not_negative(&at.child("generation"), Some(pool.generation));
        check_nodes(&self.spec, errors);
        let (at, mut names) = (SPEC.child("devices"), BTreeSet::new());
        for (i, device) in self.spec.devices.iter().flatten().enumerate() {
            devices::check_name(&at.index(i), &device.name, &mut names, errors);
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        let (new, old) = (&self.spec, &old.spec);
        errors.immutable(&SPEC.child("pool").child("name"), &new.pool.name, &old.pool.name);
        errors.immutable(&SPEC.child("driver"), &new.driver, &old.driver);
        errors.immutable(&SPEC.child("nodeName"), &new.node_name, &old.node_name);
    }
}

/// Checks that the slice says in one way which nodes have its devices.
fn check_nodes(spec: &ResourceSliceSpec, errors: &mut ErrorList) {
    const WHY: &str = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, \
                       `perDeviceNodeSelection` is required";
    let ways = [
        spec.node_name.as_ref().is_some_and(|node| !node.is_empty()),
        spec.node_selector.is_some(),
        spec.all_nodes == Some(true),
        spec.per_device_node_selection == Some(true),
    ];
    match ways.into_iter().filter(|is_used| *is_used).count() {
        0 => errors.required(&SPEC, WHY),
        1 => {}
        _ => errors.invalid(&SPEC, (), WHY),
    }
}
