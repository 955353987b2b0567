//! What a deployment asks of the hosts: which paths, addresses, networks and containers they have,
//! and the changes that a first start or a takeover needs.

mod engines;
mod import;
mod paths;

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::Response;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_data_wire::host::{HostChange, HostFacts, HostQuery, HostRequest, INSPECT_TIMEOUT};
use pontoon_http::Body;

use self::engines::Engines;
use crate::local::LocalVolumes;

/// Removes a named volume of this node's engine for a manager. This can't go through the Docker
/// socket, where a manager's request would look like that of any client.
pub type RemoveNamedVolume =
    dyn Fn(String) -> BoxFuture<'static, Result<(), RpcError>> + Send + Sync;

impl LocalVolumes {
    pub(crate) async fn serve_host(
        self: &Arc<Self>,
        request: HostRequest,
    ) -> Result<Response<Body>, RpcError> {
        let engines = Engines { own_socket: self.agent.config().docker_socket() };
        let change = match request {
            HostRequest::Inspect(query) => return Ok(json(&self.inspect(&engines, query).await?)),
            HostRequest::Change(change) => change,
        };
        let explain = |error: io::Error| self.explain(&error);
        match change {
            HostChange::CreateDirectory(path) => self.block(move |_| paths::create(&path)).await,
            HostChange::RemoveNetwork(id) => engines.remove_network(&id).await.map_err(explain),
            HostChange::RemoveVolume(name) => (self.remove_named_volume)(name).await,
            HostChange::Stop(container) => engines.stop(&container).await.map_err(explain),
            HostChange::Revive(container) => engines.revive(&container).await.map_err(explain),
            HostChange::Import(wanted) => self.block(move |node| import::run(&wanted, node)).await,
            HostChange::UndoImports(id) => self.block(move |node| import::undo(&id, node)).await,
        }?;
        Ok(json(&()))
    }

    async fn inspect(
        self: &Arc<Self>,
        engines: &Engines,
        query: HostQuery,
    ) -> Result<HostFacts, RpcError> {
        let mut facts = HostFacts::default();
        let listed =
            tokio::time::timeout(INSPECT_TIMEOUT / 2, engines.inspect(&query, &mut facts)).await;
        facts.engine_error =
            listed.unwrap_or_else(|late| Err(late.into())).err().map(|error| error.to_string());
        self.block(move |_| {
            for path in query.paths {
                facts.paths.insert(path.clone(), paths::inspect(&path));
            }
            facts.addresses = query.addresses;
            facts.addresses.retain(|address| UdpSocket::bind((*address, 0)).is_ok());
            Ok(facts)
        })
        .await
    }
}
