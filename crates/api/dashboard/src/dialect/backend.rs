//! Connects the dashboard's server to a manager's APIs, roles and audit log.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::Pod;
use pontoon_audit::{AuditedClient, FinishedRequest, RequestAudit, RequestUser};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::tls::Tls;
use pontoon_dialect::{CatalogApi, ClientAddress, ConnectionCancellation, ManagerContext};
use pontoon_gossip::Gossip;
use pontoon_http::Body;
use pontoon_model::pod_state::PodExt;
use pontoon_rbac::{AccessRequest, Identity};
use tokio_util::sync::CancellationToken;

use crate::ledger::{Grant, Ledger};
use crate::server::{DashboardBackend, DashboardClient, OwnRequest};
use crate::{Action, Permissions};

pub(super) struct ManagerBackend {
    pub(super) manager: ManagerContext,
    pub(super) gossip: Gossip,
    pub(super) tls: Tls,
    pub(super) api_port: u16,
    pub(super) catalog: Arc<dyn CatalogApi>,
}

impl ManagerBackend {
    /// The managers that serve the dashboard and are alive.
    pub(super) fn live_managers(&self, ledger: &Ledger) -> Vec<(String, SocketAddr)> {
        let (mut managers, members) = (self.managers(ledger), self.gossip.members());
        let members = members.borrow();
        managers.retain(|(name, _)| members.iter().any(|m| m.name == *name && is_alive(m)));
        managers
    }

    /// The same managers at their addresses inside the cluster.
    pub(super) fn endpoints(&self, ledger: &Ledger) -> Vec<SocketAddr> {
        let records = Arc::clone(&self.manager.node_records.borrow());
        let inside = |(name, public): (String, SocketAddr)| {
            let record = records.iter().find(|record| record.name == name)?;
            Some(SocketAddr::new(record.addresses().underlay, public.port()))
        };
        self.live_managers(ledger).into_iter().filter_map(inside).collect()
    }

    /// `NAMESPACE/NAME` of a pod that has this TCP port of a node, and so gets its connections.
    pub(super) fn pod_with_port(&self, node: &str, port: u16) -> Option<String> {
        let cache = self.manager.view.read();
        let pod = cache.pods_on(node).find(|pod| has_host_port(pod, port))?;
        Some(format!("{}/{}", pod.metadata.namespace.as_ref()?, pod.metadata.name.as_ref()?))
    }
}

/// A pod that waits for the port has no address.
fn has_host_port(pod: &Pod, port: u16) -> bool {
    let Some((spec, status)) = pod.spec.as_ref().zip(pod.status.as_ref()) else { return false };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut ports = containers.flat_map(|container| container.ports.iter().flatten());
    status.pod_ip.is_some()
        && !pod.is_finished()
        && ports.any(|one| {
            one.host_port == Some(port.into()) && one.protocol.as_deref().is_none_or(|p| p == "TCP")
        })
}

impl DashboardBackend for ManagerBackend {
    fn webhook(
        &self,
        address: Option<IpAddr>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>> {
        let Identity { user, groups, .. } = Identity::anonymous();
        let client = AuditedClient {
            api: pontoon_audit::DASHBOARD,
            user,
            groups,
            certificate: None,
            address,
        };
        let mut audit = RequestAudit::begin(&request, || client);
        let response = self.manager.kube.serve(Identity::anonymous(), audit.attach(request));
        Box::pin(async move { audit.finish(response.await) })
    }

    fn permissions(&self, grant: &Grant) -> Arc<dyn Permissions> {
        let (api, identity) = (self.manager.kube.clone(), identity(grant));
        Arc::new(move |action: &Action<'_>| {
            let Action { verb, group, resource, subresource, namespace, name } = *action;
            let request = AccessRequest::Resource { verb, group, resource, subresource, name };
            api.allows(&identity, namespace, &request)
        })
    }

    fn is_proxied(&self, path: &str) -> bool {
        self.manager.kube.is_proxy_path(path)
    }

    fn kubernetes(
        &self,
        client: DashboardClient<'_>,
        ended: CancellationToken,
        mut request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>> {
        request.extensions_mut().insert(ConnectionCancellation(ended));
        request.extensions_mut().insert(RequestUser::default());
        if let Some(address) = client.address {
            request.extensions_mut().insert(ClientAddress(address));
        }
        let mut audit = RequestAudit::begin(&request, || audited(client));
        let response = self.manager.kube.serve(identity(client.grant), audit.attach(request));
        Box::pin(async move { audit.finish(response.await) })
    }

    fn consul(
        &self,
        client: DashboardClient<'_>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>> {
        self.catalog.handle_for_user(&client.grant.user, client.address, request)
    }

    fn audit(&self, client: DashboardClient<'_>, request: &OwnRequest<'_>) {
        audited(client).log(&FinishedRequest {
            worker: None,
            method: request.method.as_str(),
            path: request.path.into(),
            key: None,
            code: Some(request.code),
            is_grpc: false,
            is_read: request.is_read,
        });
    }

    fn api_port(&self) -> u16 {
        self.api_port
    }

    fn ca(&self) -> String {
        let trusted = self.tls.credentials().ca_pem;
        let first = trusted.split_inclusive("-----END CERTIFICATE-----").next();
        format!("{}\n", first.unwrap_or_default())
    }

    fn managers(&self, ledger: &Ledger) -> Vec<(String, SocketAddr)> {
        let records = Arc::clone(&self.manager.node_records.borrow());
        let managers = records.iter().filter(|record| record.role == NodeRole::Manager);
        let serving = managers
            .filter_map(|record| Some((record.name.clone(), *ledger.addresses.get(&record.name)?)));
        serving.collect()
    }
}

fn identity(grant: &Grant) -> Identity {
    Identity::new(grant.user.clone(), grant.groups.iter().cloned())
}

fn audited(client: DashboardClient<'_>) -> AuditedClient {
    let Identity { user, groups, .. } = identity(client.grant);
    AuditedClient {
        api: pontoon_audit::DASHBOARD,
        user,
        groups,
        certificate: None,
        address: client.address,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_pod_that_runs_has_its_host_port() {
        for (port, status, has_it) in [
            (json!({"hostPort": 6444}), json!({"phase": "Running", "podIP": "10.42.0.2"}), true),
            (json!({"hostPort": 6445}), json!({"phase": "Running", "podIP": "10.42.0.2"}), false),
            (json!({"hostPort": 6444, "protocol": "UDP"}), json!({"podIP": "10.42.0.2"}), false),
            (json!({"hostPort": 6444}), json!({"phase": "Pending"}), false),
            (json!({"hostPort": 6444}), json!({"phase": "Failed", "podIP": "10.42.0.2"}), false),
        ] {
            let spec = json!({"containers": [{"name": "web", "ports": [port]}]});
            let pod = serde_json::from_value(json!({"spec": spec, "status": status})).unwrap();
            assert_eq!(has_host_port(&pod, 6444), has_it, "{port} {status}");
        }
    }
}
