//! Defaults of claims for devices.

use serde_json::{Value, json};

use super::{
    JsonObject, each, each_of, set_default, set_default_number, set_default_text, text, with,
};

/// Sets the defaults of a ResourceClaim, or of the `spec` of its template.
pub(crate) fn set_claim_defaults(claim: &mut Value) {
    with(Some(&mut *claim), |claim| set_default(claim, "spec", json!({})));
    with(claim.get_mut("spec"), |spec| set_default(spec, "devices", json!({})));
    let Some(devices) = claim.pointer_mut("/spec/devices") else { return };
    each(devices, "requests", |request| {
        with(request.get_mut("exactly"), set_request_defaults);
        each_of(request, "firstAvailable", set_request_defaults);
    });
}

fn set_request_defaults(request: &mut JsonObject) {
    set_default_text(request, "allocationMode", "ExactCount");
    if text(request, "allocationMode") == "ExactCount" {
        set_default_number(request, "count", 1);
    }
    each_of(request, "tolerations", |toleration| set_default_text(toleration, "operator", "Equal"));
}
