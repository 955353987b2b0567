//! RuntimeClasses. What pods get from them is in [`crate::runtime_class`].

use k8s_openapi::api::node::v1::RuntimeClass;

use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::text;
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Resource, Typed, resource, typed};
use crate::validate::name::dns_label;
use crate::validate::scheduling::check_toleration;
use crate::validate::{ErrorList, FieldPath, check_container_amounts, meta};

/// The resource `runtimeclasses`.
pub const RUNTIME_CLASSES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    namespaced: false,
    created_by_update: true,
    merge: &MergeType {
        name: "RuntimeClass",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "scheduling",
                &MergeType { name: "Scheduling", fields: &[MergeField::atomic("nodeSelector")] },
            ),
        ],
    },
    quantities: &[&["overhead", "podFixed", "*"]],
    printer: Printer {
        columns: &[NAME, string("Handler", "The runtime of its pods."), AGE],
        cells: |class, now| vec![name(class), text(class, "/handler").into(), age(class, now)],
        row_conditions: |_| None,
    },
    strategy: typed::<RuntimeClass>(),
    ..resource!("node.k8s.io", "v1", "RuntimeClass", "runtimeclass", "runtimeclasses")
};

impl Typed for RuntimeClass {
    const RESOURCE: &'static Resource = RUNTIME_CLASSES;

    fn validate(&self, errors: &mut ErrorList) {
        errors.all_invalid(&FieldPath::root("handler"), &self.handler, dns_label(&self.handler));
        if let Some(amounts) = self.overhead.as_ref().and_then(|own| own.pod_fixed.as_ref()) {
            check_container_amounts(&FieldPath::root("overhead.podFixed"), amounts, errors);
        }
        let Some(scheduling) = &self.scheduling else { return };
        if let Some(labels) = &scheduling.node_selector {
            meta::check_labels(&FieldPath::root("scheduling.nodeSelector"), labels, errors);
        }
        for (i, toleration) in scheduling.tolerations.iter().flatten().enumerate() {
            check_toleration(
                &FieldPath::root("scheduling.tolerations").index(i),
                toleration,
                errors,
            );
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        errors.immutable(&FieldPath::root("handler"), &self.handler, &old.handler);
    }
}
