//! Validates `spec.conversion`. The paths in the causes are those of kube-apiserver's own types.

use std::collections::BTreeSet;

use pontoon_model::validate::{FieldPath, name};
use serde_json::Value;

use crate::causes::Causes;
use crate::definition::ConversionWebhook;
use crate::json::{list, strings, text};

const STRATEGY: &str = "spec.conversion.strategy";
const CLIENT: FieldPath<'static> = FieldPath::root("spec.conversion.webhookClientConfig");
const VERSIONS: FieldPath<'static> = FieldPath::root("spec.conversion.conversionReviewVersions");

/// `served` is the conversion before the update of an established CRD.
pub(super) fn check(conversion: &Value, served: Option<&Value>, causes: &mut Causes) {
    let client = &conversion["webhook"]["clientConfig"];
    let versions = &conversion["webhook"]["conversionReviewVersions"];
    match text(&conversion["strategy"]) {
        "Webhook" => {
            check_client(client, causes);
            // Charts store a placeholder, which their operator replaces.
            if served.is_some_and(has_usable_bundle) && !has_usable_bundle(conversion) {
                let why = "unable to load root certificates: unable to parse bytes as PEM block";
                causes.invalid(CLIENT.child("caBundle"), &client["caBundle"], why);
            }
            return check_review_versions(versions, causes);
        }
        "None" => {}
        "" => causes.required(STRATEGY, ""),
        strategy => causes.not_supported(STRATEGY, strategy, ["None", "Webhook"]),
    }
    let why = "should not be set when strategy is not set to Webhook";
    if !client.is_null() {
        causes.forbidden(CLIENT, why);
    }
    if !list(versions).is_empty() {
        causes.forbidden(VERSIONS, why);
    }
}

fn has_usable_bundle(conversion: &Value) -> bool {
    let bundle = ConversionWebhook::read(conversion).map(|webhook| webhook.ca_bundle);
    bundle.is_none_or(|bundle| {
        bundle.is_empty() || String::from_utf8_lossy(&bundle).contains("-----BEGIN CERTIFICATE")
    })
}

fn check_client(client: &Value, causes: &mut Causes) {
    match (client.get("url"), client.get("service")) {
        _ if client.is_null() => {
            causes.required(CLIENT, "required when strategy is set to Webhook")
        }
        (Some(url), None) => check_url(text(url), causes),
        (None, Some(service)) => check_service(service, causes),
        _ => causes.required(CLIENT, "exactly one of url or service is required"),
    }
}

fn check_url(url: &str, causes: &mut Causes) {
    let (at, form) = (CLIENT.child("url"), "; desired format: https://host[/path]");
    if url.contains(|c: char| c.is_ascii_control()) {
        return causes.required(at, &format!("url must be a valid URL{form}"));
    }
    let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, rest) = rest.split_once("://").unwrap_or_default();
    let authority = rest.split('/').next().unwrap_or_default();
    if !scheme.eq_ignore_ascii_case("https") {
        causes.invalid(at, scheme, &format!("'https' is the only allowed URL scheme{form}"));
    }
    if authority.is_empty() || authority.ends_with('@') {
        causes.invalid(at, "", &format!("host must be specified{form}"));
    }
    if let Some((user, _)) = authority.rsplit_once('@') {
        causes.invalid(at, user, "user information is not permitted in the URL");
    }
    if !fragment.is_empty() {
        causes.invalid(at, fragment, "fragments are not permitted in the URL");
    }
    if !query.is_empty() {
        causes.invalid(at, query, "query parameters are not permitted in the URL");
    }
}

fn check_service(service: &Value, causes: &mut Causes) {
    let at = CLIENT.child("service");
    for field in ["name", "namespace"].into_iter().filter(|f| text(&service[f]).is_empty()) {
        causes.required(at.child(field), "");
    }
    if !service["port"].as_i64().is_some_and(|port| (1..=65535).contains(&port)) {
        let why = "port is not valid: must be between 1 and 65535, inclusive";
        causes.invalid(at.child("port"), &service["port"], why);
    }
    let (path, at) = (text(&service["path"]), at.child("path"));
    if path.is_empty() || path == "/" {
        return;
    }
    if !path.starts_with('/') {
        causes.invalid(at, path, "must start with a '/'");
    }
    let segments = path.strip_prefix('/').unwrap_or(path);
    for (index, segment) in segments.strip_suffix('/').unwrap_or(segments).split('/').enumerate() {
        if segment.is_empty() {
            causes.invalid(at, path, &format!("segment[{index}] may not be empty"));
            continue;
        }
        for why in name::dns_subdomain(segment) {
            causes.invalid(at, path, &format!("segment[{index}]: {why}"));
        }
    }
}

fn check_review_versions(versions: &Value, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for (index, version) in strings(versions).enumerate() {
        if seen.insert(version) {
            causes.all_invalid(VERSIONS.index(index), version, name::dns_label_1035(version));
        } else {
            causes.invalid(VERSIONS.index(index), version, "duplicate version");
        }
    }
    if seen.is_empty() {
        causes.required(VERSIONS, "");
    } else if !seen.contains("v1") && !seen.contains("v1beta1") {
        causes.invalid(VERSIONS, versions, "must include at least one of v1, v1beta1");
    }
}
