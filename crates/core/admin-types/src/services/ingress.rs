//! The hostnames that the cluster serves, and their certificates.

use std::net::IpAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The response to `GET /site-addresses`. A cluster that knows this request also echoes site checks.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SiteAddresses {
    /// The nodes' addresses, which a domain can point to.
    pub addresses: Vec<IpAddr>,
}

/// The response to `GET /ingress`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostList {
    pub hosts: Vec<ListedHost>,
    /// The Ingresses that Pontoon doesn't serve, as `NAMESPACE/NAME`.
    pub unserved: Vec<String>,
    /// The namespace, Service and port of each Gateway API backend.
    pub gateway_backends: Vec<(String, String, u16)>,
    /// The workloads whose Traefik labels are ignored, as `NAMESPACE/NAME`.
    pub unread_traefik_labels: Vec<String>,
    pub warning: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedHost {
    /// `*` for rules without a host.
    pub host: String,
    pub routes: Vec<ListedRoute>,
    pub certificate: Option<HostCertificate>,
    /// Why the host has no certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_certificate: Option<String>,
    pub problems: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedRoute {
    pub path: String,
    /// `NAMESPACE/NAME`, or `NAMESPACE/KIND/NAME` for a Gateway API route.
    pub ingress: String,
    /// `SERVICE:PORT`.
    pub backend: String,
    /// The number of ready endpoints. `None` for an ExternalName, and without a backend.
    pub endpoints: Option<usize>,
    /// The stack that created the Ingress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The short name of that stack's service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostCertificate {
    /// `NAMESPACE/NAME`.
    pub secret: String,
    pub names: Vec<String>,
    pub issuer: String,
    pub self_signed: bool,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// Why the CA didn't issue or renew the certificate.
    pub problem: Option<String>,
    /// Whether Pontoon or cert-manager renews it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub automatic: Option<bool>,
}

/// The body of `PUT /ingress/HOST/certificate`, in the PEM format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OwnCertificate {
    pub chain: String,
    pub key: String,
}

/// The response to `PUT` and `DELETE /ingress/HOST/certificate`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CertificateChange {
    /// The domains that are served with the certificate.
    pub hosts: Vec<String>,
    pub namespace: String,
    pub previous: Option<HostCertificate>,
    /// The uploaded certificate. `None` for a change back to an automatic certificate.
    pub certificate: Option<HostCertificate>,
    pub dry_run: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::assert_round_trip;

    #[test]
    fn released_fields_keep_their_names() {
        assert_round_trip::<HostList>(json!({
            "hosts": [{
                "host": "a", "certificate": null, "problems": [],
                "routes": [{"path": "/", "ingress": "a/b", "backend": "c:80", "endpoints": null}],
            }],
            "unserved": [], "gatewayBackends": [["a", "b", 80]], "unreadTraefikLabels": [],
            "warning": null,
        }));
        assert_round_trip::<HostCertificate>(json!({
            "secret": "a/b", "names": ["a"], "issuer": "c", "selfSigned": false, "problem": null,
            "notBefore": "2026-01-02T03:04:05Z", "notAfter": "2026-01-02T03:04:05Z",
        }));
    }
}
