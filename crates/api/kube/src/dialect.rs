//! The port of the Kubernetes API on a manager, for clients with a certificate or a token.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::StatusCode;
use pontoon_audit::{RequestAudit, RequestUser};
use pontoon_cluster::admins::Admins;
use pontoon_cluster::identity::certificate::CertifiedPeer;
use pontoon_cluster::listen::{self, AnonymousLimits, ListenError};
use pontoon_cluster::membership::Membership;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rpc::json;
use pontoon_cluster::tls::{ALPN_H2, ALPN_HTTP1, allow_stalled_reader};
use pontoon_dialect::{
    ClientAddress, ConnectionCancellation, Dialect, DialectContext, KubernetesApi, OpenPort, origin,
};
use pontoon_http::nested::{self, SharedHandler};
use pontoon_rbac::Identity;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::server::TlsStream;

/// The Kubernetes API on its port.
pub struct KubeDialect {
    port: OpenPort,
}

impl KubeDialect {
    /// Opens the port at this address.
    ///
    /// # Errors
    /// When it is taken or may not be opened.
    pub async fn open(address: IpAddr, membership: &Membership) -> Result<Arc<Self>, ListenError> {
        let port = OpenPort::open(SocketAddr::new(address, membership.cluster_ports.kube)).await?;
        Ok(Arc::new(Self { port }))
    }
}

impl Dialect for KubeDialect {
    fn run(self: Arc<Self>, context: &DialectContext) {
        let (Some(listener), Some(manager)) = (self.port.take(), &context.manager) else { return };
        let clients = Clients {
            api: manager.kube.clone(),
            node_records: manager.node_records.clone(),
            admins: manager.admins.clone(),
        };
        let (tls, stop) = (context.tls.clone(), context.stop.clone());
        let serve = move |stream, peer, limits| clients.clone().serve(stream, peer, limits);
        let protocols = &[ALPN_H2, ALPN_HTTP1];
        context.spawn(listen::serve_tls_and_tokens(listener, tls, protocols, stop, serve));
    }
}

/// An extension of a request: the serial number of the user's client certificate.
#[derive(Clone)]
pub struct ClientSerial(pub String);

/// Serves the connections of clients.
#[derive(Clone)]
struct Clients {
    api: Arc<dyn KubernetesApi>,
    node_records: watch::Receiver<Arc<Vec<NodeRecord>>>,
    admins: Admins,
}

impl Clients {
    /// Serves one connection until it ends, the client's certificate is revoked or expires, or the
    /// manager stops.
    async fn serve(
        self,
        stream: TlsStream<TcpStream>,
        peer: Option<CertifiedPeer>,
        limits: AnonymousLimits,
    ) {
        let socket = stream.get_ref().0;
        allow_stalled_reader(socket);
        let address = socket.peer_addr().ok().map(|client| client.ip().to_canonical());
        let (peer, cancel) = self.admins.connect(peer).await;
        let is_user = peer.as_ref().is_some_and(|peer| peer.role.is_none());
        let user_limits = is_user.then(|| listen::allow_outage(socket));
        let cancel_requests = cancel.clone();
        let handler: SharedHandler = Arc::new(move |mut request| {
            request.extensions_mut().insert(ConnectionCancellation(cancel_requests.clone()));
            if let Some(address) = address {
                request.extensions_mut().insert(ClientAddress(address));
            }
            // Only the admin API needs it, so other requests don't pay for the copy.
            if let Some(peer) = peer.as_ref().filter(|_| is_user)
                && request.uri().path().starts_with("/pontoon/")
            {
                request.extensions_mut().insert(ClientSerial(peer.serial.clone()));
            }
            request.extensions_mut().insert(limits.clone());
            let user = RequestUser::default();
            request.extensions_mut().insert(user.clone());
            let identity = identity(peer.as_ref(), &self.node_records.borrow());
            let client = || {
                let (user, groups) = (identity.user.clone(), identity.groups.clone());
                let certificate = peer.as_ref().map(|peer| peer.serial.clone());
                pontoon_audit::AuditedClient {
                    api: "kubernetes",
                    user,
                    groups,
                    certificate,
                    address,
                }
            };
            let mut audit = RequestAudit::begin(&request, client);
            let checked = peer.as_ref().map_or(Ok(()), |_| origin::check_browser(&request));
            let response = checked.map(|()| self.api.serve(identity, audit.attach(request)));
            let limits = limits.clone();
            Box::pin(async move {
                let response = match response {
                    Ok(response) => response.await,
                    Err(refusal) => {
                        let mut response = json(&refusal);
                        *response.status_mut() = StatusCode::FORBIDDEN;
                        response
                    }
                };
                if user.get().is_some_and(|(user, _)| !user.is_anonymous()) {
                    limits.lift();
                }
                audit.finish(response)
            })
        });

        let serving = match user_limits {
            Some(limits) => nested::serve(Box::new(stream), limits, handler),
            None => listen::serve_http(stream, move |request| handler(request)),
        };
        cancel.run_until_cancelled(serving).await;
    }
}

/// The client's identity. A certificate with a role identifies a node, and one without a role an
/// administrator or a user. The certificate of a removed node stays valid, so nodes need a record.
fn identity(peer: Option<&CertifiedPeer>, records: &[NodeRecord]) -> Identity {
    match peer {
        None => Identity::anonymous(),
        Some(peer) if peer.role.is_none() => {
            Identity::new(peer.name.clone(), peer.groups.iter().cloned())
        }
        Some(peer) if records.iter().any(|record| record.matches_certificate(peer)) => {
            Identity::node(&peer.name)
        }
        // The node was removed from the cluster.
        Some(_) => Identity::anonymous(),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::identity::NodeRole;
    use pontoon_cluster::identity::certificate::certificates;
    use pontoon_cluster::testing::node_record;

    use super::*;

    /// An administrator's certificate from version 0.1.0.
    const RELEASED: &str = "-----BEGIN CERTIFICATE-----
MIIB1TCCAXqgAwIBAgIUDxexV1qFpe29IgP5v+czAl1GKSUwCgYIKoZIzj0EAwIw
YTE0MDIGA1UEAwwrcG9udG9vbi1jYS0wNWFkMjEyZWQ4Mzg1NjI0MzJmNTQ2NTU0
Y2U0ZGY5ZTEpMCcGA1UECgwgMDVhZDIxMmVkODM4NTYyNDMyZjU0NjU1NGNlNGRm
OWUwHhcNMjYxMjE5MDAwMDAwWhcNMjcxMjIwMDAwMDAwWjApMQ4wDAYDVQQDDAVh
ZG1pbjEXMBUGA1UECgwOc3lzdGVtOm1hc3RlcnMwWTATBgcqhkjOPQIBBggqhkjO
PQMBBwNCAAS7+4I5b6tYsEcNekz6qgj8slm8CjLBLVeIRgEj1kDm9BdqMwnybDrg
fSvECZ6H8r0xDPKEUUcPfSGB6YJYfGQLo0gwRjAfBgNVHSMEGDAWgBTHm2ATRAAI
PEbu1AAWP9x5jlFrXzAOBgNVHQ8BAf8EBAMCB4AwEwYDVR0lBAwwCgYIKwYBBQUH
AwIwCgYIKoZIzj0EAwIDSQAwRgIhANSoz8G/DxPGLqxVI5mKlbncN6C4LQroqMOV
QThQMuMuAiEAx3KTbZ1XiF9OjTQDZ6vTB8eS8xcYjhWjpNkET1ZNSdg=
-----END CERTIFICATE-----";

    #[test]
    fn administrators_of_the_first_release_keep_their_permissions() {
        let peer = CertifiedPeer::of(&certificates(RELEASED).unwrap()[0]).unwrap();
        assert_eq!(identity(Some(&peer), &[]), Identity::admin());
    }

    #[test]
    fn only_nodes_with_a_record_have_permissions() {
        let records = [node_record("n1", NodeRole::Worker)];
        let node = |node_id: u64| CertifiedPeer {
            name: "n1".to_owned(),
            serial: String::new(),
            groups: Vec::new(),
            role: Some(NodeRole::Worker),
            node_id: Some(node_id),
        };
        assert_eq!(identity(Some(&node(1)), &records), Identity::node("n1"));
        // This one was removed, and another has its name.
        assert_eq!(identity(Some(&node(2)), &records), Identity::anonymous());
        assert_eq!(identity(None, &records), Identity::anonymous());
    }
}
