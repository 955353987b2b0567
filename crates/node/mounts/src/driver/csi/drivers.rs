//! The CSI drivers that are registered on the node.

use std::path::PathBuf;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use pontoon_csi::NodeClient;
use pontoon_csi::messages::Texts;
use pontoon_model::csi::{DRIVERS_MAX, NodeDriver};
use pontoon_model::validate::name::{dns_subdomain, qualified_name};
use pontoon_plugins::registry::{Plugin, PluginHandler};
use tokio::sync::watch;
use tracing::debug;

/// The limits of a driver's name and of its ID of the node, from CSI's specification.
const NAME_MAX: usize = 63;
const NODE_ID_MAX: usize = 256;
/// The most topology labels that the managers accept of one driver.
const SEGMENTS_MAX: usize = 32;

/// A driver that has registered.
#[derive(Clone, Debug)]
pub(super) struct Driver {
    pub client: NodeClient,
    /// The path by which the driver knows the kubelet's directory.
    pub kubelet_dir: PathBuf,
    socket: PathBuf,
    info: NodeDriver,
}

/// The registered drivers. During an update, one can have two instances: the newer is called.
#[derive(Debug, Default)]
pub struct CsiDrivers {
    instances: Mutex<Vec<Driver>>,
    changes: watch::Sender<()>,
}

impl CsiDrivers {
    /// What each driver says about the node.
    pub fn infos(&self) -> Vec<NodeDriver> {
        let mut infos: Vec<_> = self.lock().iter().map(|it| it.info.clone()).collect();
        infos.reverse();
        infos.sort_by(|a, b| a.name.cmp(&b.name));
        infos.dedup_by(|a, b| a.name == b.name);
        infos
    }

    /// A receiver that is notified when [`Self::infos`] may have changed.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Asks a driver again how many volumes the node can have.
    pub async fn refresh_limit(&self, name: &str) {
        let Ok(driver) = self.get(name) else { return };
        let volumes_max = match node_info(name, &driver.client).await {
            Ok(info) if info.volumes_max == driver.info.volumes_max => return,
            Ok(info) => info.volumes_max,
            Err(error) => return debug!(name, error, "cannot ask a CSI driver for its limit"),
        };
        self.change(|all| {
            let same = all.iter_mut().filter(|one| one.socket == driver.socket);
            same.for_each(|one| one.info.volumes_max = volumes_max);
        });
    }

    pub(super) fn get(&self, name: &str) -> Result<Driver, String> {
        let found = self.lock().iter().rfind(|one| one.info.name == name).cloned();
        found.ok_or_else(|| {
            format!(
                "driver name {name} not found in the list of registered CSI drivers; check that \
                 its pod runs on this node"
            )
        })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Driver>> {
        self.instances.lock()
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Driver>)) {
        change(&mut self.lock());
        self.changes.send_replace(());
    }
}

impl PluginHandler for CsiDrivers {
    fn kind(&self) -> &'static str {
        "CSIPlugin"
    }

    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            check(plugin)?;
            let client = NodeClient::new(plugin.endpoint.clone());
            let info = node_info(&plugin.name, &client).await?;
            if self.get(&plugin.name).is_err() && self.infos().len() >= DRIVERS_MAX {
                return Err(format!("a node can have {DRIVERS_MAX} CSI drivers"));
            }

            let (kubelet_dir, socket) = (plugin.kubelet_dir.clone(), plugin.socket.clone());
            self.change(|all| all.push(Driver { client, kubelet_dir, socket, info }));
            Ok(())
        })
    }

    fn deregister(&self, plugin: &Plugin) {
        let is_registered = self.lock().iter().any(|one| one.socket == plugin.socket);
        if is_registered {
            self.change(|all| all.retain(|one| one.socket != plugin.socket));
        }
    }
}

fn check(Plugin { name, versions, .. }: &Plugin) -> Result<(), String> {
    if !is_valid_name(name) {
        return Err(format!(
            "{name:.NAME_MAX$} is not a valid name of a CSI driver: use up to {NAME_MAX} letters, \
             digits, '-' and '.', as in a domain name"
        ));
    }

    let is_first =
        |version: &String| version.trim_start_matches('v').split('.').next() == Some("1");
    match versions.iter().any(is_first) {
        true => Ok(()),
        false => Err(format!("the driver {name} does not support version 1 of CSI")),
    }
}

/// Whether both a path and a CSINode can have the name. The API rejects the whole CSINode, with
/// all other drivers, for one invalid name or topology key.
fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_MAX
        && pontoon_files::is_safe_file_name(name)
        && dns_subdomain(&name.to_lowercase()).is_empty()
}

fn check_topology(topology: &Texts) -> Result<(), String> {
    if topology.len() > SEGMENTS_MAX {
        return Err(format!("the topology of NodeGetInfo can have {SEGMENTS_MAX} segments"));
    }
    topology.keys().try_for_each(|key| match qualified_name(key).first() {
        Some(why) => {
            Err(format!("the topology key \"{key:.320}\" of NodeGetInfo is invalid: {why}"))
        }
        None => Ok(()),
    })
}

async fn node_info(name: &str, client: &NodeClient) -> Result<NodeDriver, String> {
    let info = client.info().await.map_err(|error| error.to_string())?;
    if !(1..=NODE_ID_MAX).contains(&info.node_id.len()) {
        return Err(format!("the node_id of NodeGetInfo must have 1 to {NODE_ID_MAX} bytes"));
    }

    let topology = info.accessible_topology.unwrap_or_default().segments;
    check_topology(&topology)?;

    let limit = info.max_volumes_per_node;
    Ok(NodeDriver {
        name: name.to_owned(),
        node_id: info.node_id,
        topology,
        volumes_max: (limit > 0).then(|| i32::try_from(limit).unwrap_or(i32::MAX)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_that_no_csi_node_can_list_is_refused() {
        let names = ["Disks.example.com", "my_disks", "disks-", "a..b", ""];
        assert_eq!(names.map(is_valid_name), [true, false, false, false, false]);

        let topology = |prefix: &str, count: usize| -> Texts {
            (0..count).map(|i| (format!("{prefix}{i}"), String::new())).collect()
        };
        assert_eq!(check_topology(&topology("example.com/zone", SEGMENTS_MAX)), Ok(()));
        check_topology(&topology("example.com/zone", SEGMENTS_MAX + 1)).unwrap_err();
        assert!(check_topology(&topology("a/b/c", 1)).unwrap_err().contains("a/b/c0"));
    }
}
