//! A model of a node's volumes, which answers the managers' requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_data_wire::backup::requests::PREFIX as BACKUPS_PREFIX;
use pontoon_data_wire::binds::{BindAnswer, BindRequest, BindStep};
use pontoon_data_wire::host::HostRequest;
use pontoon_data_wire::migration::Measurement;
use pontoon_data_wire::requests::{
    FinishRequest, PauseRequest, PlaceRequest, RemoveRequest, RetireRequest, StoredTree,
    StoredVolumes, TicketRequest, TransferReport, TransferRequest, VolumeData,
};
use pontoon_data_wire::{PREFIX, VolumeCopy};
use pontoon_http::{Body, full};
use pontoon_model::stack::OriginalContainer;
use pontoon_tree::{CopyTotals, SourceUser};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::backups::node::NodeBackups;
use crate::cluster::SimulatedCluster;
use crate::directories::Directories;
use crate::host;
use crate::ledger::Rows;
use crate::postgres::{DataDirectory, Server, tools};
use crate::system::random;

/// The content of a volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct Content {
    pub rows: Rows,
    /// The versions whose pre-deploy commands have run on it.
    pub migrations: Vec<u32>,
    pub postgres: Option<DataDirectory>,
}

#[derive(Default)]
pub(crate) struct NodeDisk {
    pub volumes: Directories,
    /// The containers of dockerd.
    pub containers: Vec<OriginalContainer>,
    pub copies: Vec<(VolumeCopy, Content)>,
    /// By claim and operation.
    pub incoming: BTreeMap<(String, String), Content>,
    /// The names of a bind mount's former files. Its files aren't modeled.
    pub bind_formers: Vec<String>,
    pub memory: NodeMemory,
}

/// What a node loses with its power.
#[derive(Default)]
pub(crate) struct NodeMemory {
    /// The path that each running pod has mounted.
    pub mounts: BTreeMap<String, String>,
    /// Until when the users of each path are paused.
    pub pauses: BTreeMap<String, Instant>,
    /// By the UIDs of their pods. A server only runs while its pod has a mount.
    pub servers: BTreeMap<String, Server>,
    tickets: BTreeMap<String, StoredTree>,
}

pub(crate) const DIRECTORY: &str = "/volumes";
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn path_of(data: &VolumeData) -> String {
    format!("{DIRECTORY}/{}/{}", data.volume, data.directory)
}

pub(crate) fn parse<T: DeserializeOwned>(body: Value) -> T {
    serde_json::from_value(body).unwrap()
}

fn missing() -> RpcError {
    RpcError::conflict("no such directory or ticket")
}

pub(crate) async fn serve(
    cluster: Arc<SimulatedCluster>,
    node: &'static str,
    request: Request<Incoming>,
) -> Response<Body> {
    if request.uri().path().starts_with("/exec/") {
        return tools::serve(cluster, node, request);
    }
    let (parts, body) = request.into_parts();
    let backups = NodeBackups { cluster: Arc::clone(&cluster), node };
    let answer = async {
        let backup_request = parts.uri.path().strip_prefix(BACKUPS_PREFIX);
        let name = backup_request.or(parts.uri.path().strip_prefix(PREFIX));
        let name = name.ok_or_else(|| RpcError::not_found("not simulated"))?;
        let body: Value = read_json(body).await?;
        let is_step = match name {
            "host" => matches!(parse(body.clone()), HostRequest::Change(_)),
            _ => !["list", "measure", "deleted", "revoke-ticket", "paths", "has-containers"]
                .contains(&name),
        };
        let step = async || {
            if is_step {
                cluster.step(name, Some(node));
            }
            sleep(Duration::from_millis(random() % 150)).await;
            let is_on = cluster.power.lock().contains_key(node);
            is_on.then_some(()).ok_or_else(|| RpcError::unavailable("the node is off"))
        };
        step().await?;
        if name == "retire" {
            wait_for_release(&cluster, node, &parse::<RetireRequest>(body.clone()).data).await;
        }
        let result = match name {
            _ if backup_request.is_some() => backups.answer(name, body).await,
            "download" => Ok(backups.download(parse(body))),
            "host" => host::serve(&cluster, node, parse(body)).await,
            "transfer" => transfer(&mut cluster.disks.lock(), node, parse(body)),
            _ => cluster.disks.lock().get_mut(node).unwrap().answer(name, body),
        };
        step().await.and(result)
    };
    answer
        .await
        .map_or_else(RpcError::into_response, |value| Response::new(full(format!("{value}\n"))))
}

/// The engine takes former data out of a named volume when it sees the record's new path.
async fn wait_for_release(cluster: &SimulatedCluster, node: &str, data: &VolumeData) {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    let is_in_volume = || cluster.disks.lock()[node].volumes.is_link(&path_of(data));
    while is_in_volume() && Instant::now() < deadline {
        sleep(Duration::from_millis(100)).await;
    }
}

fn transfer(
    disks: &mut BTreeMap<&'static str, NodeDisk>,
    node: &str,
    request: TransferRequest,
) -> Result<Value, RpcError> {
    let source = &disks[request.source.as_str()];
    let content = match source.memory.tickets.get(&request.ticket).ok_or_else(missing)? {
        StoredTree::Volume(data) => source.volumes.get(&path_of(data)).cloned(),
        StoredTree::Copy(claim, name) => {
            let mut copies = source.copies.iter();
            let found = copies.find(|(copy, _)| copy.claim == claim.name && copy.name == *name);
            found.map(|(_, content)| content.clone())
        }
        StoredTree::Deleted(_) => None,
    };
    let incoming = &mut disks.get_mut(node).unwrap().incoming;
    incoming.insert((request.claim.name, request.operation), content.ok_or_else(missing)?);
    Ok(json!(TransferReport::Done(CopyTotals::default())))
}

impl NodeDisk {
    fn answer(&mut self, name: &str, body: Value) -> Result<Value, RpcError> {
        match name {
            "list" => return Ok(json!(self.list())),
            "measure" => {
                return Ok(json!(Measurement { free_bytes: 1 << 40, ..Default::default() }));
            }
            "ticket" => {
                let TicketRequest { tree, user, .. } = parse(body);
                if let (StoredTree::Volume(data), SourceUser::Stopped) = (&tree, user) {
                    self.check_unused(data)?;
                }
                let ticket = random().to_string();
                self.memory.tickets.insert(ticket.clone(), tree);
                return Ok(json!(ticket));
            }
            "bind" => return Ok(json!(self.answer_bind(parse(body)))),
            "revoke-ticket" => drop(self.memory.tickets.remove(&parse::<String>(body))),
            "pause" => {
                let PauseRequest { data, seconds, .. } = parse(body);
                let path = self.volumes.resolve(&path_of(&data));
                self.memory
                    .pauses
                    .insert(path.clone(), Instant::now() + Duration::from_secs(seconds));
                return Ok(json!(path));
            }
            "resume" => {
                let end = self.memory.pauses.remove(&parse::<String>(body));
                return Ok(json!(end > Some(Instant::now())));
            }
            "finish" => {
                let FinishRequest { operation, copy } = parse(body);
                let content = self.incoming.remove(&(copy.claim.clone(), operation));
                self.copies.push((copy, content.ok_or_else(missing)?));
            }
            "place" => {
                let PlaceRequest { claim, operation, volume, .. } = parse(body);
                let content = self.incoming.remove(&(claim.name, operation.clone()));
                let path = path_of(&VolumeData { volume, directory: operation });
                self.volumes.insert(&path, content.ok_or_else(missing)?);
                return Ok(json!(path));
            }
            "retire" => {
                let RetireRequest { data, copy } = parse(body);
                self.check_unused(&data)?;
                if self.volumes.is_link(&path_of(&data)) {
                    return Err(RpcError::conflict("the volume is still using this data"));
                }
                let content = self.volumes.remove(&path_of(&data));
                self.copies.push((copy, content.ok_or_else(missing)?));
            }
            "remove" => {
                let RemoveRequest { claim, copy: name } = parse(body);
                self.copies.retain(|(copy, _)| copy.claim != claim.name || copy.name != name);
            }
            _ => return Err(RpcError::not_found(format!("{name} is not simulated"))),
        }
        Ok(Value::Null)
    }

    fn answer_bind(&mut self, request: BindRequest) -> BindAnswer {
        let formers = self.bind_formers.clone();
        if let BindStep::Revert { name } = request.step {
            self.bind_formers.retain(|former| *former != name);
        }
        BindAnswer { formers, ..BindAnswer::default() }
    }

    fn list(&self) -> StoredVolumes {
        let directories = |volume: String| {
            let names = self.volumes.list(&format!("{DIRECTORY}/{volume}")).into_iter();
            names.map(move |directory| VolumeData { volume: volume.clone(), directory })
        };
        StoredVolumes {
            free_bytes: 1 << 40,
            spare_bytes: 1 << 40,
            copies: self.copies.iter().map(|(copy, _)| copy.clone()).collect(),
            volumes: self.volumes.list(DIRECTORY).into_iter().flat_map(directories).collect(),
        }
    }

    pub(crate) fn is_used(&self, path: &str) -> bool {
        self.memory.mounts.values().any(|mounted| mounted == path)
    }

    fn check_unused(&self, data: &VolumeData) -> Result<(), RpcError> {
        if self.is_used(&self.volumes.resolve(&path_of(data))) {
            return Err(RpcError::conflict("a pod still uses the volume"));
        }
        Ok(())
    }
}
