//! Connects to aggregated servers with the manager's client certificate, and names the user.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use parking_lot::Mutex;
use pontoon_apiserver::Objects;
use pontoon_cluster::records::ClusterRecords;
use pontoon_dial::tls::{self, Trust};
use pontoon_http::{BoxedStream, NodeProxy, percent};
use pontoon_model::resource::SERVICES;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use serde_json::Value;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::{TlsConnector, rustls};

use super::remote::Endpoint;

pub(super) const USER: &str = "X-Remote-User";
pub(super) const UID: &str = "X-Remote-Uid";
pub(super) const GROUP: &str = "X-Remote-Group";
pub(super) const EXTRA_PREFIX: &str = "X-Remote-Extra-";
/// All of these begin with it.
const PREFIX: &str = "x-remote-";

/// How long a pod gets for the connection and the handshake if there is another to try.
const NEXT_POD_AFTER: Duration = Duration::from_secs(2);
/// How long the last one gets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The age at which the client certificate is replaced.
const RENEW_AFTER: Duration = Duration::from_secs(24 * 3600);

pub(crate) struct Client {
    objects: Objects,
    records: ClusterRecords,
    nodes: Arc<dyn NodeProxy>,
    certificate: Mutex<Option<Certificate>>,
}

/// The client certificate. Its key never leaves this manager's memory.
struct Certificate {
    /// The CAs when it was issued.
    bundle: String,
    issued: SystemTime,
    key: Arc<SingleCertAndKey>,
}

/// Why no server has answered, as the condition `Available` says it.
#[derive(Debug)]
pub(crate) struct Unavailable {
    pub(super) reason: &'static str,
    pub message: String,
    /// The status of the server's response, if it has sent one.
    pub(super) code: Option<StatusCode>,
}

impl Unavailable {
    /// The reason if the Service has a pod, which has failed.
    pub(super) const FAILED: &str = "FailedDiscoveryCheck";

    fn new(reason: &'static str, message: String) -> Self {
        Self { reason, message, code: None }
    }

    pub(super) fn failed(message: String) -> Self {
        Self::new(Self::FAILED, message)
    }
}

impl Client {
    pub(super) fn new(objects: &Objects, nodes: Arc<dyn NodeProxy>) -> Self {
        let records = ClusterRecords::new(objects.store().clone());
        Self { objects: objects.clone(), records, nodes, certificate: Mutex::default() }
    }

    /// Tries the ready pods of the Service until one is reached.
    pub(crate) async fn connect(&self, endpoint: &Endpoint) -> Result<BoxedStream, Unavailable> {
        let Endpoint { namespace, service, .. } = endpoint;
        let port = endpoint.port.to_string();
        let backends = self.objects.local_service_backends(namespace, service, &port).await;
        let mut backends = match backends {
            Ok(backends) => backends,
            Err(status) => return Err(self.explain(endpoint, status).await),
        };
        let nodes = &self.nodes;
        let check =
            |node: &str, in_host_network, ip| nodes.is_pod_address(node, in_host_network, ip);
        let mut first_error = None;
        loop {
            let error = match backends.next(&check).await {
                Ok(pod) => {
                    let time = if backends.is_empty() { CONNECT_TIMEOUT } else { NEXT_POD_AFTER };
                    let connected = timeout(time, self.connect_pod(endpoint, pod)).await;
                    match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                        Ok(stream) => return Ok(stream),
                        // Without the pod's address, so that the status does not change each time.
                        Err(error) => Unavailable::failed(format!("{error}{}", advice(&error))),
                    }
                }
                Err(status) => Unavailable::new("MissingEndpoints", status.message),
            };
            if backends.is_empty() {
                return Err(first_error.unwrap_or(error));
            }
            first_error.get_or_insert(error);
        }
    }

    /// Why the backends of the Service could not be read.
    async fn explain(&self, endpoint: &Endpoint, status: Status) -> Unavailable {
        let Endpoint { namespace, service, port, .. } = endpoint;
        let stored = self.objects.get_local(SERVICES, Some(namespace), service).await;
        let has_port = |service: Value| {
            let mut ports = service["spec"]["ports"].as_array().into_iter().flatten();
            ports.any(|own| own["port"] == *port)
        };
        let (reason, problem) = match stored.map(|stored| stored.value().is_ok_and(has_port)) {
            Ok(false) => ("ServicePortError", format!("is not listening on port {port}")),
            _ if status.is_not_found() => ("ServiceNotFound", "is not present".to_owned()),
            _ => ("ServiceAccessError", format!("cannot be checked due to: {}", status.message)),
        };
        Unavailable::new(reason, format!("service/{service} in {namespace:?} {problem}"))
    }

    async fn connect_pod(&self, endpoint: &Endpoint, pod: SocketAddr) -> io::Result<BoxedStream> {
        let trust = match &endpoint.ca_bundle {
            Some(bundle) => Trust::of_bundle(bundle).await?,
            None => Trust::Any,
        };
        let mut config = tls::client_config(trust).map_err(io::Error::other)?;
        config.client_auth_cert_resolver = self.certificate().await?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let name = ServerName::try_from(endpoint.host()).map_err(io::Error::other)?;
        let stream = self.nodes.connect_pod(pod).await?;
        Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
    }

    async fn certificate(&self) -> io::Result<Arc<SingleCertAndKey>> {
        let cas = self.records.proxy_cas().await.map_err(|e| io::Error::other(e.message))?;
        let bundle = cas.bundle();
        let mut own = self.certificate.lock();
        let is_new = |own: &Certificate| own.issued.elapsed().is_ok_and(|age| age < RENEW_AFTER);
        if let Some(own) = own.as_ref().filter(|own| own.bundle == bundle && is_new(own)) {
            return Ok(Arc::clone(&own.key));
        }
        let (certificate, key) = cas.issue().map_err(|e| io::Error::other(e.message))?;
        let certificate = CertificateDer::from_pem_slice(certificate.as_bytes());
        let chain = vec![certificate.map_err(io::Error::other)?];
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(io::Error::other)?;
        let key = CertifiedKey::from_der(chain, key, &tls::provider()).map_err(io::Error::other)?;
        let key = Arc::new(SingleCertAndKey::from(key));
        *own = Some(Certificate { bundle, issued: SystemTime::now(), key: Arc::clone(&key) });
        Ok(key)
    }
}

/// What to do about a failed handshake.
fn advice(error: &io::Error) -> &'static str {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => "; check the APIService's caBundle",
        Some(rustls::Error::InvalidMessage(_)) => "; the Service's port must serve TLS",
        _ => "",
    }
}

/// Names the user in the headers, in place of whatever the client has put there.
///
/// # Errors
/// 400 if a header cannot carry a name unchanged.
pub(crate) fn set_user(headers: &mut HeaderMap, identity: &Identity) -> Result<(), Status> {
    let claimed = headers.keys().filter(|name| name.as_str().starts_with(PREFIX));
    for name in Vec::from_iter(claimed.cloned()) {
        headers.remove(name);
    }
    let mut add = |name: &str, value: &str| {
        // The server would trim the value, and so take the user for another.
        let is_trimmed = value.trim_matches([' ', '\t']) == value;
        let header =
            HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        let header = header.filter(|_| is_trimmed);
        let added = header.and_then(|(name, value)| headers.try_append(name, value).ok());
        added.map(drop).ok_or_else(|| {
            Status::bad_request(format!("the header {name} cannot pass {value:?} on to the API"))
        })
    };
    add(USER, &identity.user)?;
    if !identity.uid.is_empty() {
        add(UID, &identity.uid)?;
    }
    for group in &identity.groups {
        add(GROUP, group)?;
    }
    for (key, values) in &identity.extra {
        let name = format!("{EXTRA_PREFIX}{}", percent::encode(key));
        values.iter().try_for_each(|value| add(&name, value))?;
    }
    Ok(())
}
