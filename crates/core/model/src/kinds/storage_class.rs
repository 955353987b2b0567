//! StorageClasses.

use k8s_openapi::api::core::v1::TopologySelectorTerm;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use crate::defaults::{set_default, set_default_text};
use crate::names::{ANNOTATIONS_DEFAULT_CLASS, PARAMETER_REPLICATED, PROVISIONER_LOCAL};
use crate::printer::value::{flag, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, string};
use crate::resource::{Resource, Typed, resource, typed};
use crate::validate::name::qualified_name;
use crate::validate::{ErrorList, FieldPath};

/// The resource `storageclasses`.
pub const STORAGE_CLASSES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["sc"],
    namespaced: false,
    returns_deleted: true,
    printer: Printer {
        columns: &[
            NAME,
            string("Provisioner", "What creates the volumes of the class."),
            string("ReclaimPolicy", "What happens to the data when a claim is deleted."),
            string("VolumeBindingMode", "When a claim gets its volume."),
            string("AllowVolumeExpansion", "Whether claims can grow."),
            AGE,
        ],
        cells: |class, now| {
            let name = text(class, "/metadata/name");
            let suffix = if is_default(class) { " (default)" } else { "" };
            vec![
                format!("{name}{suffix}").into(),
                text(class, "/provisioner").into(),
                text_or(class, "/reclaimPolicy", "Delete").into(),
                text_or(class, "/volumeBindingMode", "Immediate").into(),
                flag(class, "/allowVolumeExpansion").into(),
                age(class, now),
            ]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<StorageClass>(),
    ..resource!("storage.k8s.io", "v1", "StorageClass", "storageclass", "storageclasses")
};

fn is_default(class: &Value) -> bool {
    let annotations = &class["metadata"]["annotations"];
    ANNOTATIONS_DEFAULT_CLASS.iter().any(|name| annotations[*name] == "true")
}

impl Typed for StorageClass {
    const RESOURCE: &'static Resource = STORAGE_CLASSES;

    fn set_defaults(object: &mut Value) {
        if let Some(class) = object.as_object_mut() {
            set_default_text(class, "reclaimPolicy", "Delete");
            set_default(class, "volumeBindingMode", json!("Immediate"));
        }
    }

    fn validate(&self, errors: &mut ErrorList) {
        let at = FieldPath::root("provisioner");
        if self.provisioner.is_empty() {
            errors.required(&at, "");
        } else {
            let lower = self.provisioner.to_lowercase();
            errors.all_invalid(&at, &self.provisioner, qualified_name(&lower));
        }
        let policy = self.reclaim_policy.as_deref().unwrap_or_default();
        errors.one_of(&FieldPath::root("reclaimPolicy"), policy, &["Delete", "Retain"]);
        let mode = self.volume_binding_mode.as_deref().unwrap_or_default();
        let modes = &["Immediate", "WaitForFirstConsumer"];
        errors.one_of(&FieldPath::root("volumeBindingMode"), mode, modes);
        check_topologies(self.allowed_topologies.as_deref().unwrap_or_default(), errors);
        if self.provisioner == PROVISIONER_LOCAL {
            check_local(self, errors);
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        for (field, is_changed) in [
            ("parameters", self.parameters != old.parameters),
            ("provisioner", self.provisioner != old.provisioner),
            ("reclaimPolicy", self.reclaim_policy != old.reclaim_policy),
        ] {
            if is_changed {
                let why = format!("updates to {field} are forbidden.");
                errors.forbidden(&FieldPath::root(field), &why);
            }
        }
        let at = FieldPath::root("volumeBindingMode");
        errors.immutable(&at, &self.volume_binding_mode, &old.volume_binding_mode);
    }
}

/// Directories on nodes have one parameter, and no mount options.
fn check_local(class: &StorageClass, errors: &mut ErrorList) {
    let is_valid = |(name, value): (&String, &String)| {
        name == PARAMETER_REPLICATED && matches!(value.as_str(), "true" | "false")
    };
    if !class.parameters.iter().flatten().all(is_valid) {
        let why = format!(
            "the provisioner {PROVISIONER_LOCAL} has no parameters but {PARAMETER_REPLICATED}, \
             which is \"true\" or \"false\""
        );
        errors.forbidden(&FieldPath::root("parameters"), &why);
    }
    if class.mount_options.as_ref().is_some_and(|options| !options.is_empty()) {
        let why = format!("the provisioner {PROVISIONER_LOCAL} has no mount options");
        errors.forbidden(&FieldPath::root("mountOptions"), &why);
    }
}

fn check_topologies(terms: &[TopologySelectorTerm], errors: &mut ErrorList) {
    let list = FieldPath::root("allowedTopologies");
    for (i, term) in terms.iter().enumerate() {
        let at = list.index(i);
        let at = at.child("matchLabelExpressions");
        for (j, expression) in term.match_label_expressions.iter().flatten().enumerate() {
            let at = at.index(j);
            errors.all_invalid(&at.child("key"), &expression.key, qualified_name(&expression.key));
            if expression.values.is_empty() {
                errors.required(&at.child("values"), "");
            }
        }
    }
}
