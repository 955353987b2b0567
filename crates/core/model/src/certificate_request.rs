//! What the server sets in a CertificateSigningRequest, and how its status may change: only
//! `/approval` approves or denies it, only `/status` adds the certificate, and neither is undone.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::conditions::ConditionStatus;
use crate::defaults::{each, set, set_default, with};
use crate::printer::value::{condition, list, text};
use crate::validate::{ErrorList, FieldError, FieldPath};

/// The signer of certificates for clients of the Kubernetes API.
pub const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

pub const APPROVED: &str = "Approved";
pub const DENIED: &str = "Denied";
pub const FAILED: &str = "Failed";

const CONDITIONS: FieldPath<'static> = FieldPath::root("status.conditions");

/// The user who creates a request.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'r> {
    pub name: &'r str,
    pub uid: &'r str,
    pub groups: &'r [String],
    pub extra: &'r BTreeMap<String, Vec<String>>,
}

/// Replaces what a new request says about its creator.
pub fn set_requester(request: &mut Value, requester: Requester<'_>) {
    let Requester { name, uid, groups, extra } = requester;
    with(request.get_mut("spec"), |spec| {
        for (field, value, is_empty) in [
            ("username", json!(name), name.is_empty()),
            ("uid", json!(uid), uid.is_empty()),
            ("groups", json!(groups), groups.is_empty()),
            ("extra", json!(extra), extra.is_empty()),
        ] {
            spec.remove(field);
            if !is_empty {
                spec.insert(field.to_owned(), value);
            }
        }
    });
}

/// Completes and validates a write to `/approval` or `/status`. `merged` is `old` with the new
/// status, and `now` a time in RFC 3339.
pub fn update_status(
    merged: &mut Value,
    old: &Value,
    is_approval: bool,
    now: &str,
) -> Vec<FieldError> {
    let mut status = Some(merged["status"].clone()).filter(|s| !s.is_null()).unwrap_or(json!({}));
    if is_approval {
        with(Some(&mut status), |status| {
            status.remove("certificate");
            if let Some(certificate) = old.pointer("/status/certificate") {
                status.insert("certificate".to_owned(), certificate.clone());
            }
        });
    }
    each(&mut status, "conditions", |new| {
        let kind = new.get("type").and_then(Value::as_str).unwrap_or_default();
        let before = condition(old, kind);
        if let Some(Value::Object(decision)) = before
            && !is_approval
            && [APPROVED, DENIED].contains(&kind)
        {
            new.clone_from(decision);
        }
        let unchanged = before.filter(|before| before.get("status") == new.get("status"));
        let since = unchanged.and_then(|before| before.get("lastTransitionTime"));
        set_default(new, "lastTransitionTime", since.cloned().unwrap_or_else(|| json!(now)));
        set_default(new, "lastUpdateTime", json!(now));
    });
    set(merged, "status", status);
    let mut errors = ErrorList::default();
    check_conditions(merged, &mut errors);
    for kind in [APPROVED, DENIED, FAILED] {
        let verb = match (condition(old, kind), condition(merged, kind)) {
            (Some(_), None) => "remove",
            (None, Some(_)) if kind != FAILED && !is_approval => "add",
            _ => continue,
        };
        let why = format!("updates may not {verb} a condition of type {kind:?}");
        errors.forbidden(&CONDITIONS, &why);
    }
    check_certificate(merged, old, &mut errors);
    errors.into_errors()
}

fn check_conditions(request: &Value, errors: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for (i, condition) in list(request, "/status/conditions").iter().enumerate() {
        let (at, kind) = (CONDITIONS.index(i), text(condition, "/type"));
        if kind.is_empty() {
            errors.required(&at.child("type"), "");
        }
        let is_final = [APPROVED, DENIED, FAILED].contains(&kind);
        let statuses: &[&str] =
            if is_final { &[ConditionStatus::True.as_str()] } else { &ConditionStatus::NAMES };
        match text(condition, "/status") {
            "" => errors.required(&at.child("status"), ""),
            status => errors.one_of(&at.child("status"), status, statuses),
        }
        if !seen.insert(kind) {
            errors.duplicate(&at.child("type"), kind);
        }
    }
    if seen.contains(APPROVED) && seen.contains(DENIED) {
        let why = "Approved and Denied conditions are mutually exclusive";
        errors.invalid(&CONDITIONS, DENIED, why);
    }
}

fn check_certificate(new: &Value, old: &Value, errors: &mut ErrorList) {
    let at = FieldPath::root("status.certificate");
    let (new, old) = (text(new, "/status/certificate"), text(old, "/status/certificate"));
    if new == old {
        return;
    }
    let pem = STANDARD.decode(new).unwrap_or_default();
    let pem = String::from_utf8_lossy(&pem);
    let mut blocks = pem.lines().filter_map(|line| line.strip_prefix("-----BEGIN ")).peekable();
    if !old.is_empty() {
        errors.forbidden(&at, "updates may not modify existing certificate content");
    } else if blocks.peek().is_none() {
        errors.invalid(
            &at,
            "<certificate data>",
            "must contain at least one CERTIFICATE PEM block",
        );
    } else if blocks.any(|label| !label.starts_with("CERTIFICATE-")) {
        errors.invalid(&at, "<certificate data>", "only CERTIFICATE PEM blocks are allowed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_conditions(kinds: &[&str]) -> Value {
        let conditions = kinds.iter().map(|kind| json!({"type": kind, "status": "True"}));
        json!({"status": {"conditions": conditions.collect::<Value>()}})
    }

    fn fault(mut new: Value, old: &Value, is_approval: bool) -> String {
        let errors = update_status(&mut new, old, is_approval, "now");
        errors.into_iter().map(|error| error.detail).collect()
    }

    #[test]
    fn a_request_cannot_choose_its_requester() {
        let mut request = json!({"spec": {"username": "admin", "uid": "1", "extra": {"a": []}}});
        let (groups, extra) = (&["dev".to_owned()], &BTreeMap::new());
        set_requester(&mut request, Requester { name: "ann", uid: "", groups, extra });
        assert_eq!(request, json!({"spec": {"username": "ann", "groups": ["dev"]}}));
    }

    #[test]
    fn only_an_approval_decides_and_nothing_undoes_it() {
        let (pending, approved) = (with_conditions(&[]), with_conditions(&[APPROVED]));
        assert_eq!(fault(approved.clone(), &pending, true), "");
        assert!(fault(approved.clone(), &pending, false).contains("may not add"));
        assert_eq!(fault(with_conditions(&[APPROVED, FAILED]), &approved, false), "");
        for is_approval in [false, true] {
            assert!(fault(json!({}), &approved, is_approval).contains("may not remove"));
        }
        let both = with_conditions(&[APPROVED, DENIED]);
        assert!(fault(both, &approved, true).contains("mutually exclusive"));
        let mut withdrawn = approved.clone();
        withdrawn["status"]["conditions"][0]["status"] = json!("False");
        assert!(fault(withdrawn.clone(), &approved, true).contains("Unsupported value"));
        assert_eq!(update_status(&mut withdrawn, &approved, false, "now"), []);
        let kept = &withdrawn["status"]["conditions"][0];
        assert_eq!((&kept["status"], &kept["lastUpdateTime"]), (&json!("True"), &json!("now")));
    }

    #[test]
    fn only_the_status_gets_a_certificate_and_only_once() {
        let with_pem = |pem: &str| json!({"status": {"certificate": STANDARD.encode(pem)}});
        let (pending, issued) = (json!({}), with_pem("-----BEGIN CERTIFICATE-----\nAA==\n"));
        assert_eq!(fault(issued.clone(), &pending, false), "");
        assert!(fault(with_pem("text"), &pending, false).contains("at least one"));
        assert!(fault(with_pem("-----BEGIN PRIVATE KEY-----"), &pending, false).contains("only"));
        assert!(fault(pending.clone(), &issued, false).contains("may not modify"));
        let mut approval = issued;
        assert_eq!(update_status(&mut approval, &pending, true, "now"), []);
        assert_eq!(approval, json!({"status": {}}));
    }
}
