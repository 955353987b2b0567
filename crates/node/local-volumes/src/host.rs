//! What a deployment asks of the hosts: which paths, addresses, networks and containers they have,
//! and the changes that a first start or a takeover needs.

mod engines;
mod import;
mod paths;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_http::Body;
use pontoon_model::stack::{OriginalContainer, OriginalMount};
use serde::{Deserialize, Serialize};

use self::engines::Engines;
pub use self::engines::HostNetwork;
pub use self::import::{ImportedPath, LABEL_IMPORT, VolumeImport};
pub use self::paths::HostPath;
use crate::local::LocalVolumes;

pub const INSPECT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostQuery {
    pub paths: BTreeSet<String>,
    pub addresses: BTreeSet<IpAddr>,
    pub networks: BTreeSet<String>,
    /// Asks for the containers of this Compose project, and for those that mount one of the
    /// `paths` or `volumes`.
    pub project: Option<String>,
    pub volumes: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostFacts {
    pub paths: BTreeMap<String, HostPath>,
    pub addresses: BTreeSet<IpAddr>,
    pub networks: Vec<HostNetwork>,
    pub containers: Vec<OriginalContainer>,
    /// The volumes of dockerd.
    pub volumes: Vec<OriginalMount>,
    /// Why the containers, networks and volumes may be incomplete.
    pub engine_error: Option<String>,
}

/// Each can be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HostChange {
    CreateDirectory(String),
    /// Removes a bridge network of Pontoon's engine that has no containers.
    RemoveNetwork(String),
    /// Removes a named volume of Pontoon's engine that no container uses.
    RemoveVolume(String),
    /// Turns off a container's restart policy, and stops it.
    Stop(OriginalContainer),
    /// Undoes [`Self::Stop`].
    Revive(OriginalContainer),
    Import(VolumeImport),
    /// Deletes the volumes that the imports with this ID have created.
    UndoImports(String),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HostRequest {
    Inspect(HostQuery),
    Change(HostChange),
}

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
            HostChange::RemoveVolume(name) => engines.remove_volume(&name).await.map_err(explain),
            HostChange::Stop(container) => engines.stop(&container).await.map_err(explain),
            HostChange::Revive(container) => engines.revive(&container).await.map_err(explain),
            HostChange::Import(import) => self.block(move |node| import.run(node)).await,
            HostChange::UndoImports(id) => {
                self.block(move |node| VolumeImport::undo(&id, node)).await
            }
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
