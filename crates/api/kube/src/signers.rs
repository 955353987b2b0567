//! Admission of CertificateSigningRequests: a new one must hold a real request, and whoever
//! approves or signs one needs that verb on its signer.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use pontoon_apiserver::{AdmissionPlugin, AdmissionRequest, Operation};
use pontoon_cluster::identity::request::requested_user;
use pontoon_model::certificate_request::CLIENT_SIGNER;
use pontoon_model::resource::{CERTIFICATE_SIGNING_REQUESTS as REQUESTS, Resource};
use pontoon_model::status::Status;
use pontoon_model::validate::{ErrorList, FieldPath};
use pontoon_rbac::{Identity, MASTERS};
use serde_json::Value;

use crate::authorize::{self, AccessDecision, Attributes};
use crate::server::ServerContext;

/// Checks the CertificateSigningRequests that a client writes.
pub(crate) struct SignerGuard(pub Arc<ServerContext>);

impl AdmissionPlugin for SignerGuard {
    fn intercepts(&self, resource: &Resource, subresource: &str, operation: Operation) -> bool {
        resource == REQUESTS && (operation == Operation::Create || !subresource.is_empty())
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        new: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(new) = new else { return Ok(()) };
            let Some(old) = request.old else { return check_new(new) };
            let verb = match request.subresource {
                "approval" => "approve",
                "status" if new["status"] != old["status"] => "sign",
                _ => return Ok(()),
            };
            let signer = text(old, "/spec/signerName");
            if self.may(request.user, verb, signer).await {
                return Ok(());
            }
            let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
            Err(Status::forbidden(REQUESTS, request.name, &why))
        })
    }
}

impl SignerGuard {
    /// Whether the user has the verb on the signer, or on all signers of its domain.
    async fn may(&self, user: &Identity, verb: &str, signer: &str) -> bool {
        let of_domain = format!("{}/*", signer.split('/').next().unwrap_or_default());
        for name in [signer, of_domain.as_str()] {
            let (group, resource) = (REQUESTS.group, "signers");
            let attributes = Attributes { group, resource, name, ..Attributes::of_verb(verb) };
            if authorize::authorize(&self.0, user, &attributes).await == AccessDecision::Allowed {
                return true;
            }
        }
        false
    }
}

fn check_new(request: &Value) -> Result<(), Status> {
    let (name, encoded) = (text(request, "/metadata/name"), text(request, "/spec/request"));
    let user = requested_user(&STANDARD.decode(encoded).unwrap_or_default()).map_err(|error| {
        let mut errors = ErrorList::default();
        errors.invalid(&FieldPath::root("spec.request"), encoded, &error.to_string());
        Status::invalid(REQUESTS, name, errors.into_causes())
    })?;
    let is_for_master = user.groups.iter().any(|group| group == MASTERS);
    if is_for_master && text(request, "/spec/signerName") == CLIENT_SIGNER {
        let why = format!("use of {CLIENT_SIGNER} signer with {MASTERS} group is not allowed");
        return Err(Status::forbidden(REQUESTS, name, &why));
    }
    Ok(())
}

fn text<'v>(object: &'v Value, pointer: &str) -> &'v str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}
