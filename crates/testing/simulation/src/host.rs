//! A model of what a node does for a takeover: it has the containers of a Compose project in
//! dockerd, and copies their data into named volumes.

use std::collections::BTreeMap;

use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::host::{
    HostChange, HostFacts, HostQuery, HostRequest, LABEL_IMPORT, VolumeImport,
};
use pontoon_model::stack::{OriginalContainer, OriginalMount};
use pontoon_mounts::NamedVolumes;
use serde_json::{Value, json};

use crate::cluster::SimulatedCluster;
use crate::disk::NodeDisk;
use crate::engine::Refusals;
use crate::ledger::Ledger;

pub(crate) async fn serve(
    cluster: &SimulatedCluster,
    node: &str,
    request: HostRequest,
) -> Result<Value, RpcError> {
    match request {
        HostRequest::Inspect(query) => {
            return Ok(json!(cluster.disks.lock()[node].inspect(&query)));
        }
        HostRequest::Change(HostChange::RemoveVolume(name)) => {
            cluster.disks.lock()[node].remove_named_volume(&name, &Refusals::new())?;
        }
        HostRequest::Change(change) => {
            cluster.disks.lock().get_mut(node).unwrap().change(change)?
        }
    }
    Ok(Value::Null)
}

impl NodeDisk {
    fn change(&mut self, change: HostChange) -> Result<(), RpcError> {
        match change {
            HostChange::Stop(original) => {
                let container = self.container(&original);
                container.restart_policy = "no".to_owned();
                container.is_running = false;
            }
            HostChange::Revive(original) => {
                let container = self.container(&original);
                container.restart_policy = original.restart_policy;
                container.is_running |= original.is_running;
            }
            HostChange::Import(import) => self.import(import)?,
            HostChange::UndoImports(id) => {
                let named = self.volumes.named();
                for volume in named.list().unwrap() {
                    if volume.labels.get(LABEL_IMPORT) == Some(&id) {
                        named.remove(&volume.name).unwrap();
                    }
                }
            }
            other => panic!("{other:?} is not simulated"),
        }
        Ok(())
    }

    fn container(&mut self, original: &OriginalContainer) -> &mut OriginalContainer {
        self.containers.iter_mut().find(|container| container.id == original.id).unwrap()
    }

    fn inspect(&self, query: &HostQuery) -> HostFacts {
        let mut facts = HostFacts::default();
        for container in &self.containers {
            if query.project.as_ref() != Some(&container.project) {
                continue;
            }
            facts.containers.push(container.clone());
            let asked =
                container.mounts.iter().filter(|mount| query.volumes.contains(&mount.volume));
            facts.volumes.extend(asked.map(|mount| OriginalMount {
                volume: mount.volume.clone(),
                source: mount.source.clone(),
                ..OriginalMount::default()
            }));
        }
        facts
    }

    fn import(&mut self, import: VolumeImport) -> Result<(), RpcError> {
        let VolumeImport { id, volume: name, mut labels, path } = import;
        labels.insert(LABEL_IMPORT.to_owned(), id.clone());
        let volume = self.volumes.named().ensure(&name, &BTreeMap::new(), &labels).unwrap();
        if volume.labels.get(LABEL_IMPORT) != Some(&id) {
            return Err(RpcError::conflict(format!("the volume {name} exists already")));
        }
        if volume.is_new {
            let content = self.volumes.get(&path.source).unwrap().clone();
            self.volumes.insert(&self.volumes.node_path(&volume.path), content);
            NamedVolumes::note_change();
        }
        Ok(())
    }

    /// After a reboot, dockerd starts the containers that have a restart policy.
    pub(crate) fn restart_containers(&mut self) {
        for container in &mut self.containers {
            container.is_running = container.restart_policy == "always";
        }
    }

    /// Each running container serves a request, which adds a row to its volume.
    pub(crate) fn run_containers(&mut self, ledger: &mut Ledger) {
        for container in self.containers.iter().filter(|container| container.is_running) {
            for mount in &container.mounts {
                let content = self.volumes.get_mut(&mount.source).unwrap();
                ledger.write(&container.service, &mut content.rows);
            }
        }
    }
}
