//! Holds back a replica with a domain until it has responded to a request. Servers such as Gunicorn
//! listen first and load the app afterward, so an open port doesn't show that visitors get served.
//!
//! The request replaces the TCP readiness probe until its first success. The node finds the domain
//! in its assignments rather than in the pod, so adding or removing a domain restarts nothing.

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::networking::v1::IngressRule;
use pontoon_agent_state::Assignments;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_FROM_LABELS};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::action::{ActionError, ProbeAction};
use super::{USER_AGENT, dial_error};

/// Every site gets requests for this path. The home page may be slow, count its visitors, or call
/// the app's own domain, which waits for this replica.
const PATH: &str = "/robots.txt";
/// For a node that serves no domains, and so doesn't know them.
const FALLBACK_HOST: &str = "localhost";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// When a second request is sent, in case the app has lost the first. The delay then doubles.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// The rest of a response is read within these limits, so that the app logs no broken connection.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);
const DISCARD_BYTES_MAX: u64 = 1 << 20;

/// The check of one run of a container.
pub(crate) struct FirstResponse {
    pub pod: Arc<Pod>,
    pub assignments: watch::Receiver<Arc<Assignments>>,
}

impl FirstResponse {
    /// The request that replaces a probe, if the probe connects to a port that a domain leads to.
    pub(super) fn request_for(&self, probe: &ProbeAction) -> Option<FirstRequest> {
        let ProbeAction::Tcp(address) = probe else { return None };
        let assignments = self.assignments.borrow().clone();
        let host = domain(&self.pod, address.port(), &assignments)?;
        Some(FirstRequest::new(*address, &host))
    }
}

/// A domain that the labels of the pod's service route to this port.
fn domain(pod: &Pod, port: u16, assignments: &Assignments) -> Option<String> {
    let namespace = pod.metadata.namespace.as_ref()?;
    let workload = pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
    let (key, _) = assignments
        .services
        .iter()
        .find(|(key, service)| key.0 == *namespace && is_backend(service, workload, port))?;

    let ingresses = assignments.ingresses.iter().filter(|(key, _)| key.0 == *namespace);
    let rules = ingresses.filter_map(|(_, ingress)| ingress.spec.as_ref()?.rules.as_ref());
    let mut rules = rules.flatten().filter(|rule| leads_to(rule, &key.1, port));
    let host = rules.find_map(|rule| rule.host.as_deref());
    Some(host.unwrap_or(FALLBACK_HOST).replace('*', "www"))
}

/// Whether this is the Service that a workload gets for its domains, and has the port.
fn is_backend(service: &Service, workload: &str, port: u16) -> bool {
    let Some(spec) = &service.spec else { return false };
    let selected = spec.selector.as_ref().and_then(|labels| labels.get(LABEL_DOCKER_SERVICE));
    selected.is_some_and(|name| name == workload)
        && service.metadata.labels.as_ref().is_some_and(|all| all.contains_key(LABEL_FROM_LABELS))
        && spec.ports.iter().flatten().any(|own| own.port == i32::from(port))
}

fn leads_to(rule: &IngressRule, service: &str, port: u16) -> bool {
    let paths = rule.http.iter().flat_map(|http| &http.paths);
    paths.filter_map(|path| path.backend.service.as_ref()).any(|backend| {
        let number = backend.port.as_ref().and_then(|own| own.number);
        backend.name == service && number == Some(i32::from(port))
    })
}

pub(super) struct FirstRequest {
    address: SocketAddr,
    text: String,
}

impl FirstRequest {
    fn new(address: SocketAddr, host: &str) -> Self {
        let text = format!(
            "GET {PATH} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: {USER_AGENT}\r\n\
             Connection: close\r\n\r\n"
        );
        Self { address, text }
    }

    /// Waits for as long as the server stays silent. Only fails if it can't connect.
    pub(super) async fn send(&self) -> Result<(), ActionError> {
        // The first request stays open, because each request may be equally slow.
        tokio::select! {
            outcome = self.exchange() => outcome,
            outcome = self.retry() => outcome,
            () = self.detect_other_protocol() => Ok(()),
        }
    }

    /// Any reaction counts, because a server for TLS, HTTP/2 or plain TCP can't respond in HTTP/1.
    async fn exchange(&self) -> Result<(), ActionError> {
        if !gets_reply(self.open(&self.text).await?).await {
            // A server that exits also closes its connections, but then refuses the next one.
            sleep(RECONNECT_DELAY).await;
            gets_reply(self.open(&self.text).await?).await;
        }
        Ok(())
    }

    async fn retry(&self) -> Result<(), ActionError> {
        let mut delay = RETRY_DELAY;
        sleep(delay).await;
        loop {
            delay = RETRY_DELAY_MAX.min(2 * delay);
            if let Ok(outcome) = timeout(delay, self.exchange()).await {
                return outcome;
            }
        }
    }

    /// Only returns for a server that ignores HTTP. Such a server closes a connection that ends
    /// after an invalid request. An HTTP server returns 400, or does nothing while it loads.
    async fn detect_other_protocol(&self) {
        sleep(RETRY_DELAY).await;
        if let Ok(mut stream) = self.open("?\r\n\r\n").await
            && stream.shutdown().await.is_ok()
            && stream.read(&mut [0]).await.is_ok_and(|length| length == 0)
        {
            return;
        }
        std::future::pending::<()>().await;
    }

    async fn open(&self, text: &str) -> Result<TcpStream, ActionError> {
        let address = self.address;
        let mut stream = timeout(CONNECT_TIMEOUT, pontoon_probe::connect(address))
            .await
            .map_err(|_| ActionError::Failed(format!("dial tcp {address}: i/o timeout")))?
            .map_err(|error| ActionError::Failed(dial_error(address, &error)))?;
        // If the server has closed the connection already, the next read shows that.
        drop(stream.write_all(text.as_bytes()).await);
        Ok(stream)
    }
}

/// Whether the server sends anything before it closes the connection.
async fn gets_reply(mut stream: TcpStream) -> bool {
    let has_replied = stream.read_u8().await.is_ok();
    tokio::spawn(async move {
        let mut rest = stream.take(DISCARD_BYTES_MAX);
        drop(timeout(DISCARD_TIMEOUT, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await);
    });
    has_replied
}
