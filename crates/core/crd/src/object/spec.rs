//! Validates the `spec` of a CRD: its group, scope and names, and what an update must not change.

use pontoon_model::validate::{FieldPath, name};
use serde_json::Value;

use super::{conversion, versions};
use crate::causes::Causes;
use crate::definition::is_established;
use crate::json::{list, strings, text};
use crate::metadata::check_kind;

const SPEC: FieldPath<'static> = FieldPath::root("spec");
/// The most short names, and the most categories.
const MAX_ALIASES: u8 = 100;

/// `old` is the whole CRD before an update.
pub(super) fn check(spec: &Value, old: Option<&Value>, causes: &mut Causes) {
    let (group, at) = (text(&spec["group"]), SPEC.child("group"));
    match name::dns_subdomain(group) {
        _ if group.is_empty() => causes.required(at, ""),
        faults if !faults.is_empty() => causes.invalid_for(at, group, &faults),
        _ if group.contains('.') => {}
        _ => causes.invalid(at, group, "should be a domain with at least one dot"),
    }
    match text(&spec["scope"]) {
        "" => causes.required(SPEC.child("scope"), ""),
        "Cluster" | "Namespaced" => {}
        scope => causes.not_supported(SPEC.child("scope"), scope, ["Cluster", "Namespaced"]),
    }
    versions::check(&spec["versions"], causes);
    let at = SPEC.child("names");
    for field in ["plural", "singular", "kind", "listKind"] {
        if text(&spec["names"][field]).is_empty() {
            causes.required(at.child(field), "");
        }
    }
    check_names(&spec["names"], &at, causes);
    let was_established = old.is_some_and(|old| is_established(&old["status"]));
    let served_conversion = old.filter(|_| was_established).map(|old| &old["spec"]["conversion"]);
    conversion::check(&spec["conversion"], served_conversion, causes);
    if spec["preserveUnknownFields"] == true {
        let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        causes.invalid(SPEC.child("preserveUnknownFields"), true, why);
    }
    let Some(old) = old else { return };
    let once_established = ["scope", "names.kind"].into_iter().filter(|_| was_established);
    for path in once_established.chain(["group", "names.plural"]) {
        let [new, old] = [spec, &old["spec"]].map(|spec| path.split('.').fold(spec, |v, k| &v[k]));
        if new != old {
            causes.invalid(SPEC.child(path), text(new), "field is immutable");
        }
    }
}

pub(super) fn check_names(names: &Value, at: &FieldPath<'_>, causes: &mut Causes) {
    let given =
        |field: &'static str| Some((field, text(&names[field]))).filter(|(_, n)| !n.is_empty());
    for (field, name) in ["plural", "singular"].into_iter().filter_map(given) {
        causes.invalid_for(at.child(field), name, &name::dns_label_1035(name));
    }
    for (field, kind) in ["kind", "listKind"].into_iter().filter_map(given) {
        check_kind(kind, &at.child(field), causes);
    }
    if let Some((_, kind)) = given("kind").filter(|(_, kind)| names["listKind"] == *kind) {
        causes.invalid(at.child("listKind"), kind, "kind and listKind may not be the same");
    }
    for field in ["shortNames", "categories"] {
        let (at, count) = (at.child(field), list(&names[field]).len());
        if count > MAX_ALIASES.into() {
            causes.too_many(at, count, MAX_ALIASES.into());
        }
        for (index, name) in strings(&names[field]).enumerate() {
            causes.invalid_for(at.index(index), name, &name::dns_label_1035(name));
        }
    }
}
