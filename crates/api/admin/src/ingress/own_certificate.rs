//! Stores a user's own certificate for a domain, and removes it again.
//!
//! The certificate goes into the Secret that the domain is already served with, in the namespace
//! that owns the domain, so this can't take a domain from anyone. Without the label
//! [`LABEL_MANAGED_CERTIFICATE`], the leader leaves that Secret alone. Once the Secret is deleted,
//! the leader orders a certificate again.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use pontoon_admin_types::services::ingress::{CertificateChange, HostCertificate, OwnCertificate};
use pontoon_apiserver::DeleteOptions;
use pontoon_cache::{Cache, Key};
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::ingress::{self, ANNOTATION_CERT_MANAGER, TlsSource};
use pontoon_http::UrlQuery;
use pontoon_model::names::{ANNOTATION_CERTIFICATE_PROBLEM, LABEL_MANAGED_CERTIFICATE};
use pontoon_model::resource::{SECRETS, STACKS};
use pontoon_model::stack::StackName;
use pontoon_routes::certificate::{CertificateInfo, inspect};
use pontoon_routes::ingress::secret_name;
use pontoon_traffic::owners::stack_of;

use super::{host_certificate, require_list};
use crate::caller::Caller;
use crate::member::Member;
use crate::volumes::is_set;

const TYPE_TLS: &str = "kubernetes.io/tls";
/// Far above a chain of four RSA certificates. Every node gets a copy.
const UPLOAD_BYTES_MAX: usize = 64 << 10;

/// The Secret that a domain is served with.
struct Slot {
    namespace: String,
    name: String,
    /// The stack whose Ingress names it.
    stack: Option<StackName>,
    /// All the domains that are served with it, including the one in the request.
    hosts: Vec<String>,
    /// Whether the leader fills it if it's missing.
    is_automatic: bool,
    is_of_cert_manager: bool,
    certificate: Option<HostCertificate>,
}

impl Slot {
    fn find(cache: &Cache, host: &str) -> Option<Self> {
        let TlsSource { namespace, ingress, tls } = ingress::tls_source(cache, host)?;
        let name = tls.secret?;
        let key = Key::new(SECRETS, Some(&namespace), &name);
        let mut served = ingress::hosts_in(cache, &|other| other == namespace);
        served.retain(|other| {
            ingress::tls_source(cache, &other.host).is_some_and(|source| {
                source.namespace == namespace && source.tls.secret.as_ref() == Some(&name)
            })
        });
        let hosts = served.iter().map(|one| one.host.clone()).filter(|host| host != "*").collect();
        Some(Self {
            stack: stack_of(cache, &ingress),
            hosts,
            is_automatic: ingress::wanted_certificate(cache, &key).is_some(),
            is_of_cert_manager: ingress::is_left_to_cert_manager(cache, &key),
            certificate: served.into_iter().find_map(|one| one.certificate).map(host_certificate),
            namespace,
            name,
        })
    }

    /// Whether the caller may know about it, and the query's namespace and stack are its own.
    fn is_meant(&self, caller: Caller<'_>, query: &UrlQuery) -> bool {
        let stack = self.stack.as_ref().map(|stack| &stack.name);
        require_list(caller, &self.namespace).is_ok()
            && query.first("namespace").is_none_or(|namespace| *namespace == self.namespace)
            && query.first("stack").is_none_or(|name| Some(name) == stack)
    }
}

/// Stores `upload`, or returns the domain to an automatic certificate if there is none.
pub(super) async fn change(
    member: &Member,
    caller: Caller<'_>,
    host: &str,
    upload: Option<OwnCertificate>,
    query: &UrlQuery,
) -> Result<CertificateChange, RpcError> {
    let manager = caller.manager.with_quorum()?;
    let slot = Slot::find(&manager.view.read(), host).filter(|slot| slot.is_meant(caller, query));
    let slot = slot.ok_or_else(|| {
        RpcError::bad_request(format!(
            "{host:.253} isn't one of your HTTPS domains here; see `pontoon domain ls -A`"
        ))
    })?;
    authorize(member, caller, host, &slot).await?;
    let stored = stored_secret(caller, host, &slot).await?;

    let dry_run = is_set(query, "dryRun");
    let certificate = match upload {
        Some(upload) => {
            let (secret, info) = with_upload(stored, upload, &slot, Timestamp::now())?;
            if !dry_run {
                store(caller, &secret).await?;
            }
            Some(describe(&slot, info))
        }
        None => {
            let version = removable_version(host, &slot, stored.as_ref())?;
            if let Some(version) = version.filter(|_| !dry_run) {
                let options =
                    DeleteOptions { resource_version: Some(version), ..DeleteOptions::default() };
                manager
                    .objects
                    .delete(SECRETS, Some(&slot.namespace), &slot.name, &options)
                    .await?;
            }
            None
        }
    };
    let Slot { hosts, namespace, certificate: previous, .. } = slot;
    Ok(CertificateChange { hosts, namespace, previous, certificate, dry_run })
}

/// Whoever may change a stack may also change the certificate that exists only for its domain. Any
/// other Secret may have other uses.
async fn authorize(
    member: &Member,
    caller: Caller<'_>,
    host: &str,
    slot: &Slot,
) -> Result<(), RpcError> {
    let of_secrets = ["create", "update", "delete"]
        .into_iter()
        .try_for_each(|verb| caller.require(verb, SECRETS, &slot.namespace));
    match slot.stack.as_ref().filter(|_| slot.name == secret_name(host) && slot.hosts == [host]) {
        Some(stack) if of_secrets.is_err() => {
            caller.require("update", STACKS, &slot.namespace)?;
            member.running.check_volume_access(caller.user, stack).await
        }
        _ => of_secrets,
    }
}

/// The Secret in the store. Fails if it isn't for users to replace.
async fn stored_secret(
    caller: Caller<'_>,
    host: &str,
    slot: &Slot,
) -> Result<Option<Secret>, RpcError> {
    if slot.is_of_cert_manager {
        return Err(RpcError::conflict(format!(
            "cert-manager manages the certificate of {host}. To use your own, first remove the \
             cert-manager annotation from the Ingress, or delete the Certificate"
        )));
    }
    match caller.manager.objects.get_as::<Secret>(Some(&slot.namespace), &slot.name).await {
        Ok(secret) if secret.type_.as_deref() == Some(TYPE_TLS) => Ok(Some(secret)),
        Ok(_) => Err(RpcError::conflict(format!(
            "{host} uses the Secret {}, which doesn't have the type {TYPE_TLS}, so Pontoon won't \
             overwrite it",
            slot.name
        ))),
        Err(status) if status.is_not_found() => Ok(None),
        Err(status) => Err(status.into()),
    }
}

/// The Secret with the upload in it, if that can serve all the slot's domains.
fn with_upload(
    stored: Option<Secret>,
    OwnCertificate { chain, key }: OwnCertificate,
    slot: &Slot,
    now: Timestamp,
) -> Result<(Secret, CertificateInfo), RpcError> {
    let refuse = |why: String| RpcError::bad_request(format!("can't use this certificate: {why}"));
    if chain.len() + key.len() > UPLOAD_BYTES_MAX {
        return Err(refuse(format!("the files have more than {UPLOAD_BYTES_MAX} bytes")));
    }

    let mut secret = stored.unwrap_or_default();
    let meta = &mut secret.metadata;
    meta.name = Some(slot.name.clone());
    meta.namespace = Some(slot.namespace.clone());
    meta.labels.get_or_insert_default().remove(LABEL_MANAGED_CERTIFICATE);
    let annotations = meta.annotations.get_or_insert_default();
    annotations.remove(ANNOTATION_CERTIFICATE_PROBLEM);
    annotations.remove(ANNOTATION_CERT_MANAGER);
    secret.type_ = Some(TYPE_TLS.to_owned());
    let data = secret.data.get_or_insert_with(BTreeMap::new);
    data.insert("tls.crt".to_owned(), ByteString(chain.into_bytes()));
    data.insert("tls.key".to_owned(), ByteString(key.into_bytes()));

    let info = inspect(&secret).map_err(|why| {
        refuse(why.replace("tls.crt", "the certificate file").replace("tls.key", "the key file"))
    })?;
    if let Some(host) = slot.hosts.iter().find(|host| !info.covers(host)) {
        let names = match info.names.is_empty() {
            true => "no DNS names in its Subject Alternative Name".to_owned(),
            false => format!("only {:.300}", info.names.join(", ")),
        };
        return Err(refuse(format!("it must cover {host}, but it has {names}")));
    }
    if info.not_after <= now {
        return Err(refuse(format!("it expired at {}", info.not_after)));
    }
    if now < info.not_before {
        return Err(refuse(format!("it isn't valid until {}", info.not_before)));
    }
    Ok((secret, info))
}

/// Durable on a quorum when this returns. Fails if the Secret has changed since it was read.
async fn store(caller: Caller<'_>, secret: &Secret) -> Result<(), RpcError> {
    let objects = &caller.manager.objects;
    let meta = match secret.metadata.resource_version {
        Some(_) => objects.update_as(secret).await?.metadata,
        None => objects.create_as(secret).await?.metadata,
    };
    // So that the next `pontoon domain ls` shows it.
    let name = meta.name.as_deref().unwrap_or_default();
    caller.manager.view.apply_written(objects.get(SECRETS, meta.namespace.as_deref(), name).await?);
    Ok(())
}

/// The version of the Secret to delete. `None` if the certificate is automatic already.
fn removable_version(
    host: &str,
    slot: &Slot,
    stored: Option<&Secret>,
) -> Result<Option<u64>, RpcError> {
    if !slot.is_automatic {
        return Err(RpcError::conflict(format!(
            "{host} would have no certificate, because its Ingress names the Secret {}. To get an \
             automatic certificate, remove `secretName` from the Ingress",
            slot.name
        )));
    }
    let own = stored.map(|secret| &secret.metadata).filter(|meta| {
        let label = meta.labels.as_ref().and_then(|all| all.get(LABEL_MANAGED_CERTIFICATE));
        let annotations = meta.annotations.as_ref();
        label.is_none_or(|value| value != "true")
            && annotations.is_none_or(|all| !all.contains_key(ANNOTATION_CERT_MANAGER))
    });
    Ok(own.and_then(|meta| meta.resource_version.as_ref()?.parse().ok()))
}

fn describe(slot: &Slot, info: CertificateInfo) -> HostCertificate {
    HostCertificate {
        secret: format!("{}/{}", slot.namespace, slot.name),
        names: info.names,
        issuer: info.issuer,
        self_signed: info.is_self_signed,
        not_before: info.not_before,
        not_after: info.not_after,
        problem: None,
        automatic: Some(false),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn slot(hosts: &[&str]) -> Slot {
        Slot {
            namespace: "shop".to_owned(),
            name: "tls".to_owned(),
            stack: None,
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            is_automatic: true,
            is_of_cert_manager: false,
            certificate: None,
        }
    }

    fn upload() -> OwnCertificate {
        let made = rcgen::generate_simple_self_signed(["*.example.com".to_owned()]).unwrap();
        OwnCertificate { chain: made.cert.pem(), key: made.signing_key.serialize_pem() }
    }

    fn automatic() -> Secret {
        let meta = json!({"resourceVersion": "7", "labels": {LABEL_MANAGED_CERTIFICATE: "true"}});
        serde_json::from_value(json!({"metadata": meta})).unwrap()
    }

    #[test]
    fn an_upload_is_refused_unless_it_serves_every_domain_now() {
        let now = Timestamp::now();
        let other_key = OwnCertificate { key: upload().key, ..upload() };
        for (upload, hosts, now, reason) in [
            (other_key, &["a.example.com"][..], now, "the key file is not the key"),
            (upload(), &["a.example.com", "example.com"], now, "must cover example.com"),
            (upload(), &["a.example.com"], Timestamp::MAX, "it expired"),
            (upload(), &["a.example.com"], Timestamp::UNIX_EPOCH, "isn't valid until"),
        ] {
            let error = with_upload(None, upload, &slot(hosts), now).err().unwrap();
            assert!(error.message.contains(reason), "{}", error.message);
        }
    }

    #[test]
    fn only_an_uploaded_certificate_is_deleted_and_only_if_another_follows() {
        let mut slot = slot(&["a.example.com"]);
        let (own, _) = with_upload(Some(automatic()), upload(), &slot, Timestamp::now()).unwrap();
        assert_eq!(removable_version("a", &slot, Some(&own)).unwrap(), Some(7));
        assert_eq!(removable_version("a", &slot, Some(&automatic())).unwrap(), None);

        slot.is_automatic = false;
        assert!(removable_version("a", &slot, Some(&own)).is_err());
    }
}
