//! VolumeAttributesClasses: what a CSI driver can change about a volume, such as its speed.

use k8s_openapi::api::storage::v1::VolumeAttributesClass;

use crate::printer::value::text;
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Resource, Typed, resource, typed};
use crate::validate::name::qualified_name;
use crate::validate::{ErrorList, FieldPath};

/// The resource `volumeattributesclasses`.
pub const VOLUME_ATTRIBUTES_CLASSES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["vac"],
    namespaced: false,
    returns_deleted: true,
    printer: Printer {
        columns: &[NAME, string("DriverName", "The CSI driver of the volumes."), AGE],
        cells: |class, now| vec![name(class), text(class, "/driverName").into(), age(class, now)],
        row_conditions: |_| None,
    },
    strategy: typed::<VolumeAttributesClass>(),
    ..resource!(
        "storage.k8s.io",
        "v1",
        "VolumeAttributesClass",
        "volumeattributesclass",
        "volumeattributesclasses"
    )
};

impl Typed for VolumeAttributesClass {
    const RESOURCE: &'static Resource = VOLUME_ATTRIBUTES_CLASSES;

    fn validate(&self, errors: &mut ErrorList) {
        let at = FieldPath::root("driverName");
        errors.required_name(&at, &self.driver_name, |name| qualified_name(&name.to_lowercase()));
        if self.parameters.as_ref().is_some_and(|parameters| parameters.contains_key("")) {
            errors.invalid(&FieldPath::root("parameters"), "", "field can not be empty.");
        }
        if self.parameters.as_ref().is_none_or(std::collections::BTreeMap::is_empty) {
            errors.required(
                &FieldPath::root("parameters"),
                "must contain at least one key/value pair",
            );
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        errors.immutable(&FieldPath::root("driverName"), &self.driver_name, &old.driver_name);
        errors.immutable(&FieldPath::root("parameters"), &self.parameters, &old.parameters);
    }
}
