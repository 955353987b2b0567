//! DeviceClasses. This cluster stores them only.

use k8s_openapi::api::resource::v1::DeviceClass;

use crate::printer::{AGE, NAME, Printer, age, name};
use crate::resource::{Resource, Typed, resource, typed};
use crate::validate::{ErrorList, SPEC, devices};

/// The resource `deviceclasses`.
pub const DEVICE_CLASSES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    namespaced: false,
    has_generation: true,
    returns_deleted: true,
    printer: Printer {
        columns: &[NAME, AGE],
        cells: |class, now| vec![name(class), age(class, now)],
        row_conditions: |_| None,
    },
    strategy: typed::<DeviceClass>(),
    ..resource!("resource.k8s.io", "v1", "DeviceClass", "deviceclass", "deviceclasses")
};

impl Typed for DeviceClass {
    const RESOURCE: &'static Resource = DEVICE_CLASSES;

    fn validate(&self, errors: &mut ErrorList) {
        let selectors = self.spec.as_ref().and_then(|spec| spec.selectors.as_deref());
        devices::check_selectors(&SPEC, selectors, errors);
    }
}
