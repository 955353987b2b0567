//! Reads and writes the Secrets of certificates, and those with the state of ACME. Each write is on
//! condition that the Secret is as it was read.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use pontoon_acme::{Certificate, Issued, STATE_KEY, SecretState, Stored, certificate_id};
use pontoon_apiserver::{DeleteOptions, Patch, WriteOptions, WrittenPart};
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_controllers::ingress::ANNOTATION_CERT_MANAGER;
use pontoon_model::certificate_problem::CertificateProblem;
use pontoon_model::names::{
    ANNOTATION_CERTIFICATE_PROBLEM, LABEL_MANAGED_CERTIFICATE, NAMESPACE_SYSTEM,
};
use pontoon_model::resource::SECRETS;
use pontoon_model::status::Status;
use pontoon_routes::certificate::{CertificateInfo, inspect};
use serde_json::{Value, json};

use crate::leader::context::Leader;

const TYPE_TLS: &str = "kubernetes.io/tls";
const CHAIN: &str = "tls.crt";
const PRIVATE_KEY: &str = "tls.key";
/// What was ordered, from which CA and when: an [`Issued`] in JSON.
const ANNOTATION_ISSUED: &str = "pontoon.io/issued";

/// A Secret as it was last read or written.
pub(super) struct Slot {
    pub key: Key,
    entry: Option<Arc<CachedObject>>,
    /// Its resourceVersion; `None` if it does not exist.
    version: Option<u64>,
}

impl Slot {
    pub(super) fn read(cache: &Cache, key: Key) -> Self {
        let entry = cache.entry(&key).cloned();
        Self { key, version: entry.as_ref().map(|entry| entry.meta().resource_version), entry }
    }

    /// A Secret of the namespace `kube-system`.
    pub(super) fn of_system(cache: &Cache, name: &str) -> Self {
        Self::read(cache, Key::new(SECRETS, Some(NAMESPACE_SYSTEM), name))
    }

    /// The state that was in it when it was read.
    pub(super) fn state<T: Stored>(&self) -> Option<T> {
        decode(self.entry.as_ref()?)
    }

    /// What it was to a certificate when it was read. What cert-manager has written is taken over
    /// only once cert-manager is gone.
    pub(super) fn certificate(&self, has_cert_manager: bool) -> SecretState {
        let Some(entry) = &self.entry else { return SecretState::Missing };
        let meta = entry.meta();
        let is_labelled = meta.labels.get(LABEL_MANAGED_CERTIFICATE).is_some_and(|v| v == "true");
        let is_of_cert_manager = meta.annotations.contains_key(ANNOTATION_CERT_MANAGER);
        if is_of_cert_manager && has_cert_manager {
            let has_problem = meta.annotations.contains_key(ANNOTATION_CERTIFICATE_PROBLEM);
            return match is_labelled || has_problem {
                true => SecretState::Replaced,
                false => SecretState::Foreign,
            };
        }

        let is_ours = is_labelled || is_of_cert_manager;
        if !is_ours || !is_tls(entry) || meta.is_terminating() {
            return SecretState::Foreign;
        }
        let secret = entry.object.typed::<Secret>().ok();
        let Some(secret) = secret.filter(|secret| secret.immutable != Some(true)) else {
            return SecretState::Foreign;
        };
        let issued = meta.annotations.get(ANNOTATION_ISSUED);
        let certificate = inspect(&secret).ok().map(|info| Certificate {
            names: info.names,
            issuer: info.issuer,
            not_before: info.not_before,
            not_after: info.not_after,
            is_self_signed: info.is_self_signed,
            id: data(&secret, CHAIN).and_then(certificate_id),
            issued: issued.and_then(|json| serde_json::from_str(json).ok()),
        });
        let problem = CertificateProblem::read(&meta.annotations);
        SecretState::Managed { certificate, problem, is_labelled }
    }

    pub(super) async fn store<T: Stored>(
        &mut self,
        leader: &Leader,
        state: &T,
    ) -> Result<(), Status> {
        let json = serde_json::to_string(state).map_err(|e| Status::internal(e.to_string()))?;
        self.write(leader, json!({"type": T::TYPE, "stringData": {STATE_KEY: json}})).await
    }

    /// Stores a certificate chain and its key. `issued` is `None` for a self-signed one.
    pub(super) async fn store_certificate(
        &mut self,
        leader: &Leader,
        (chain, key): (&str, &str),
        issued: Option<&Issued>,
        problem: Option<&CertificateProblem>,
    ) -> Result<(), Status> {
        let mut secret = with_problem(problem);
        // From now on the label alone says whose it is.
        secret["metadata"]["labels"][LABEL_MANAGED_CERTIFICATE] = json!("true");
        secret["metadata"]["annotations"][ANNOTATION_CERT_MANAGER] = Value::Null;
        let issued = issued.map(|issued| json!(issued).to_string());
        secret["metadata"]["annotations"][ANNOTATION_ISSUED] = json!(issued);
        secret["type"] = json!(TYPE_TLS);
        secret["stringData"] = json!({CHAIN: chain, PRIVATE_KEY: key});
        // cert-manager's root of the former certificate.
        secret["data"] = json!({"ca.crt": null});
        self.write(leader, secret).await
    }

    pub(super) async fn set_problem(
        &mut self,
        leader: &Leader,
        problem: Option<&CertificateProblem>,
    ) -> Result<(), Status> {
        self.write(leader, with_problem(problem)).await
    }

    /// Removes what Pontoon has added to the metadata.
    pub(super) async fn release(&mut self, leader: &Leader) -> Result<(), Status> {
        let mut secret = with_problem(None);
        secret["metadata"]["labels"][LABEL_MANAGED_CERTIFICATE] = Value::Null;
        secret["metadata"]["annotations"][ANNOTATION_ISSUED] = Value::Null;
        self.write(leader, secret).await
    }

    pub(super) async fn delete(&mut self, leader: &Leader) -> Result<(), Status> {
        if self.version.is_none() {
            return Ok(());
        }
        let options = DeleteOptions { resource_version: self.version, ..DeleteOptions::default() };
        let Key { namespace, name, .. } = &self.key;
        match leader.objects.delete(SECRETS, namespace.as_deref(), name, &options).await {
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    }

    /// Applies a merge patch, or creates the Secret from it.
    async fn write(&mut self, leader: &Leader, mut patch: Value) -> Result<(), Status> {
        let (namespace, name) = (self.key.namespace.as_deref(), self.key.name.as_str());
        let (objects, options) = (&leader.objects, WriteOptions::default());
        let written = match self.version {
            Some(version) => {
                patch["metadata"]["resourceVersion"] = json!(version.to_string());
                let patch = Patch::Merge(patch);
                objects.patch(SECRETS, namespace, name, &patch, WrittenPart::None, &options).await?
            }
            None => {
                patch["metadata"]["name"] = json!(name);
                remove_nulls(&mut patch);
                objects.create(SECRETS, namespace, patch, &options).await?
            }
        };
        self.version = Some(written.meta.resource_version);
        leader.view.apply_written(written);
        Ok(())
    }
}

pub(super) fn is_tls(secret: &CachedObject) -> bool {
    secret.object.field("type") == TYPE_TLS
}

/// The state in a Secret of `kube-system`, if it has one of this type.
pub(super) fn decode<T: Stored>(entry: &CachedObject) -> Option<T> {
    let is_system = entry.meta().namespace.as_deref() == Some(NAMESPACE_SYSTEM);
    if !is_system || entry.object.field("type") != T::TYPE {
        return None;
    }
    serde_json::from_slice(data(&entry.object.typed().ok()?, STATE_KEY)?).ok()
}

/// Reads a chain as the proxies will. Fails unless it is for this key.
pub(super) fn inspect_chain(chain: &str, key: &str) -> Result<CertificateInfo, String> {
    let data = [(CHAIN, chain), (PRIVATE_KEY, key)];
    let data = data.map(|(name, pem)| (name.to_owned(), ByteString(pem.into())));
    let (type_, data) = (Some(TYPE_TLS.to_owned()), Some(BTreeMap::from(data)));
    inspect(&Secret { type_, data, ..Secret::default() })
}

fn data<'s>(secret: &'s Secret, key: &str) -> Option<&'s [u8]> {
    Some(&secret.data.as_ref()?.get(key)?.0)
}

fn with_problem(problem: Option<&CertificateProblem>) -> Value {
    json!({"metadata": {"annotations": CertificateProblem::annotations(problem)}})
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(remove_nulls);
    }
}
