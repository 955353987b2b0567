//! CertificateSigningRequests. The rules of their status are in [`crate::certificate_request`].

use std::collections::BTreeSet;

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use serde_json::{Value, json};

use crate::certificate_request::{APPROVED, DENIED, FAILED};
use crate::defaults::set;
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::{NONE, condition, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, name, span, string};
use crate::resource::{Admission, Resource, Subresource, Typed, resource, status, typed};
use crate::validate::name::{dns_subdomain, path_segment};
use crate::validate::{ErrorList, SPEC};

const MIN_EXPIRATION_SECONDS: i32 = 600;
const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

/// The resource `certificatesigningrequests`.
pub const CERTIFICATE_SIGNING_REQUESTS: &Resource = &RESOURCE;

const STATUS: Subresource = status("certificates.k8s.io", "v1", "CertificateSigningRequest");

static RESOURCE: Resource = Resource {
    short_names: &["csr"],
    namespaced: false,
    subresources: &[Subresource { name: "approval", ..STATUS }, STATUS],
    selectable_fields: &["spec.signerName"],
    merge: &MergeType {
        name: "CertificateSigningRequest",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "status",
                &MergeType {
                    name: "CertificateSigningRequestStatus",
                    fields: &[MergeField::applied_by("conditions", &["type"])],
                },
            ),
        ],
    },
    admission: &[Admission::CertificateRequest],
    printer: Printer {
        columns: &[
            NAME,
            AGE,
            string("SignerName", "Who is asked to sign."),
            string("Requestor", "The user who has created the request."),
            string("RequestedDuration", "How long the certificate is to be valid."),
            string("Condition", "What has become of the request."),
        ],
        cells: |request, now| {
            let seconds = request["spec"]["expirationSeconds"].as_i64();
            vec![
                name(request),
                age(request, now),
                text_or(request, "/spec/signerName", NONE).into(),
                text(request, "/spec/username").into(),
                seconds.map_or_else(|| NONE.to_owned(), span).into(),
                outcome(request).into(),
            ]
        },
        row_conditions: |_| None,
    },
    validate_name: path_segment,
    strategy: typed::<CertificateSigningRequest>(),
    ..resource!(
        "certificates.k8s.io",
        "v1",
        "CertificateSigningRequest",
        "certificatesigningrequest",
        "certificatesigningrequests"
    )
};

/// `Pending`, or `Approved,Issued`.
fn outcome(request: &Value) -> String {
    let has = |kind: &&str| condition(request, kind).is_some();
    let words = [
        [DENIED, APPROVED].into_iter().find(has).or(Some("Pending")),
        Some(FAILED).filter(has),
        (!text(request, "/status/certificate").is_empty()).then_some("Issued"),
    ];
    words.into_iter().flatten().collect::<Vec<_>>().join(",")
}

impl Typed for CertificateSigningRequest {
    const RESOURCE: &'static Resource = CERTIFICATE_SIGNING_REQUESTS;

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({}));
    }

    /// As in Kubernetes, a change of `spec` is undone instead of refused.
    fn prepare_for_update(new: &mut Value, old: &Value) {
        set(new, "spec", old["spec"].clone());
    }

    fn validate(&self, errors: &mut ErrorList) {
        if self.spec.request.0.is_empty() {
            let why = "PEM block type must be CERTIFICATE REQUEST";
            errors.invalid(&SPEC.child("request"), "", why);
        }
        let (at, mut seen) = (SPEC.child("usages"), BTreeSet::new());
        for (i, usage) in self.spec.usages.iter().flatten().enumerate() {
            errors.one_of(&at.index(i), usage, USAGES);
            if !seen.insert(usage) {
                errors.duplicate(&at.index(i), usage);
            }
        }
        if seen.is_empty() {
            errors.required(&at, "");
        }
        errors.required_name(&SPEC.child("signerName"), &self.spec.signer_name, signer_name);
        if let Some(seconds) = self.spec.expiration_seconds.filter(|s| *s < MIN_EXPIRATION_SECONDS)
        {
            let why = "may not specify a duration less than 600 seconds (10 minutes)";
            errors.invalid(&SPEC.child("expirationSeconds"), seconds, why);
        }
    }
}

/// What is wrong with the name of a signer, which is a domain and a path.
fn signer_name(name: &str) -> Vec<String> {
    const MAX_BYTES: usize = 571;
    let fault = |why: &str| vec![why.to_owned()];
    match name.split('/').collect::<Vec<_>>()[..] {
        ["kubernetes.io", "legacy-unknown"] => {
            fault("the legacy signerName is not allowed via this API version")
        }
        _ if name.len() > MAX_BYTES => fault("must be no more than 571 bytes"),
        [domain, _] if !domain.contains('.') => {
            fault("should be a domain with at least two segments separated by dots")
        }
        [domain, path] => path.split('.').chain([domain]).flat_map(dns_subdomain).collect(),
        _ => {
            fault("must be a fully qualified domain and path of the form 'example.com/signer-name'")
        }
    }
}
