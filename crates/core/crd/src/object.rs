//! The CustomResourceDefinition as an object of the API: its defaults, what the server adds to it,
//! and its validation. `model` has already checked its metadata and its JSON types.

mod conversion;
mod defaults;
mod keywords;
mod patterns;
mod rules;
mod spec;
mod structural;
mod versions;

use pontoon_model::validate::FieldPath;
use serde_json::{Value, json};

use crate::approval::{self, Approval};
use crate::causes::{Causes, Findings};
use crate::definition::CLEANUP_FINALIZER;
use crate::json::{list, strings, text};
use crate::naming::{Condition, TERMINATING};

pub use defaults::set_defaults;

const STATUS: FieldPath<'static> = FieldPath::root("status");

/// Gives a new CRD its first status.
pub fn prepare_for_create(crd: &mut Value) {
    set_status(crd, json!({"acceptedNames": {"plural": "", "kind": ""}}));
}

/// Keeps the status, and adds a new storage version to its `storedVersions`.
pub fn prepare_for_update(new: &mut Value, old: &Value) {
    set_status(new, status_of(old));
}

/// Marks a CRD that is being deleted, so that it stays until its objects are gone.
pub fn prepare_for_delete(crd: &mut Value, now: &str) {
    let mut finalizers = list(&crd["metadata"]["finalizers"]).to_vec();
    if !finalizers.iter().any(|finalizer| finalizer == CLEANUP_FINALIZER) {
        finalizers.push(CLEANUP_FINALIZER.into());
    }
    if let Some(Value::Object(metadata)) = crd.get_mut("metadata") {
        metadata.insert("finalizers".to_owned(), finalizers.into());
    }
    let mut status = status_of(crd);
    let pending = Condition {
        kind: TERMINATING,
        is_true: true,
        reason: "InstanceDeletionPending",
        message: "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
    };
    pending.set(&mut status, crd["metadata"]["generation"].as_i64().unwrap_or_default(), now);
    set_status(crd, status);
}

fn status_of(crd: &Value) -> Value {
    Value::Object(crd["status"].as_object().cloned().unwrap_or_default())
}

fn set_status(crd: &mut Value, mut status: Value) {
    let mut stored = list(&status["storedVersions"]).to_vec();
    let storage = list(&crd["spec"]["versions"]).iter().find(|version| version["storage"] == true);
    if let Some(name) = storage.map(|version| Value::from(text(&version["name"])))
        && !stored.contains(&name)
    {
        stored.push(name);
    }
    status["storedVersions"] = stored.into();
    if let Value::Object(crd) = crd {
        crd.insert("status".to_owned(), status);
    }
}

/// Validates a new CRD or an update, after its defaults and its preparation. A `spec` that does not
/// change is not checked again.
pub fn validate(new: &Value, old: Option<&Value>) -> Findings {
    let mut causes = Causes::default();
    let mut warnings = Vec::new();
    if old.is_none() {
        let (name, spec) = (text(&new["metadata"]["name"]), &new["spec"]);
        if name != format!("{}.{}", text(&spec["names"]["plural"]), text(&spec["group"])) {
            causes.invalid("metadata.name", name, r#"must be spec.names.plural+"."+spec.group"#);
        }
    }
    if old.is_none_or(|old| old["spec"] != new["spec"]) {
        spec::check(&new["spec"], old, &mut causes);
        warnings = versions::format_warnings(&new["spec"], old.map(|old| &old["spec"]));
        check_stored_versions(new, &mut causes);
    }
    check_approval(new, old, &mut causes);
    Findings { causes: causes.into_vec(), warnings }
}

/// Validates a write to `/status`.
pub fn validate_status(new: &Value) -> Findings {
    let mut causes = Causes::default();
    spec::check_names(&new["status"]["acceptedNames"], &STATUS.child("acceptedNames"), &mut causes);
    Findings { causes: causes.into_vec(), warnings: Vec::new() }
}

fn check_stored_versions(crd: &Value, causes: &mut Causes) {
    let (stored, at) = (&crd["status"]["storedVersions"], STATUS.child("storedVersions"));
    if list(stored).is_empty() {
        return causes.invalid(at, &Value::Null, "must have at least one stored version");
    }
    let versions = list(&crd["spec"]["versions"]);
    for version in versions.iter().filter(|version| version["storage"] == true) {
        let name = text(&version["name"]);
        if strings(stored).all(|stored| stored != name) {
            causes.invalid(at, stored, &format!("must have the storage version {name}"));
        }
    }
    for (index, name) in strings(stored).enumerate() {
        if versions.iter().all(|version| text(&version["name"]) != name) {
            let why = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
            );
            causes.invalid(at.index(index), name, &why);
        }
    }
}

fn check_approval(new: &Value, old: Option<&Value>, causes: &mut Causes) {
    fn annotation(crd: &Value) -> &str {
        text(&crd["metadata"]["annotations"][approval::ANNOTATION])
    }
    let of = |crd: &Value| Approval::of(text(&new["spec"]["group"]), annotation(crd));
    let Some(approval) = of(new).filter(|approval| old.and_then(of) != Some(*approval)) else {
        return;
    };
    let at = format!("metadata.annotations[{}]", approval::ANNOTATION);
    let why = approval.message(annotation(new));
    match approval {
        Approval::Missing => causes.required(at, &why),
        Approval::Invalid => causes.invalid(at, annotation(new), &why),
        Approval::Unapproved | Approval::Approved => {}
    }
}
