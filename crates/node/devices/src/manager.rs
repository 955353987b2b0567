//! The node's device plugins, and the devices that they list.

mod allocation;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use pontoon_grpc::client::GrpcError;
use pontoon_model::node_state::is_extended_resource;
use pontoon_model::validate::name::qualified_name;
use pontoon_plugins::registry::{Plugin, PluginHandler};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::api::{DeviceList, HEALTHY, VERSION};
use crate::ledger::Ledger;
use crate::plugin::PluginClient;
use crate::records::{Capacities, Records};
use crate::server;
pub use allocation::DeviceError;

/// How long the devices of a plugin that has ended stay in the node's capacity, as with a kubelet.
const GRACE: Duration = Duration::from_secs(300);
/// The maximum number of resources on a node.
const RESOURCES_MAX: usize = 128;
/// The pause after the list of resources was written.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

/// How many devices of one resource a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Amount {
    pub capacity: usize,
    /// Zero without a plugin.
    pub healthy: usize,
    pub has_plugin: bool,
}

/// The connection to the present plugin of a resource.
#[derive(Debug)]
struct Connection {
    /// Tells it from the earlier ones.
    number: u64,
    /// The socket by which it was found.
    origin: PathBuf,
    client: PluginClient,
    /// `None` until the first list.
    healthy: Option<BTreeSet<String>>,
    _lists: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct Resource {
    /// The number of devices in the last list; `None` before the first one.
    capacity: Option<usize>,
    connection: Option<Connection>,
    /// When the last plugin ended, or the daemon started.
    left_at: Instant,
    /// Whether the last plugin had to be told of each start of a container.
    needs_pre_start: bool,
}

impl Resource {
    fn new(capacity: Option<usize>) -> Self {
        Self { capacity, connection: None, left_at: Instant::now(), needs_pre_start: false }
    }

    /// The plugin and its healthy devices, once it has listed them.
    fn ready(&self) -> Option<(&PluginClient, &BTreeSet<String>)> {
        let connection = self.connection.as_ref()?;
        Some((&connection.client, connection.healthy.as_ref()?))
    }

    fn is_abandoned(&self) -> bool {
        self.connection.is_none() && self.left_at.elapsed() >= GRACE
    }

    fn disconnect(&mut self) {
        if self.connection.take().is_some() {
            self.left_at = Instant::now();
        }
    }
}

#[derive(Debug)]
struct State {
    resources: BTreeMap<String, Resource>,
    ledger: Ledger,
    connections: u64,
}

#[derive(Debug)]
struct Inner {
    state: Mutex<State>,
    records: Records,
    changes: watch::Sender<()>,
}

/// The plugins' devices, and the pods that hold them. Clones share their state.
#[derive(Clone, Debug)]
pub struct DeviceManager(Arc<Inner>);

impl DeviceManager {
    /// Reads what an earlier daemon has recorded in the node's data directory. Blocking.
    #[must_use]
    pub fn open(data_dir: &Path) -> Self {
        let records = Records { data_dir: data_dir.to_owned() };
        let resources = records.read_resources().into_iter();
        let state = State {
            resources: resources.map(|(name, count)| (name, Resource::new(Some(count)))).collect(),
            ledger: Ledger::restore(records.read_pods()),
            connections: 0,
        };
        Self(Arc::new(Inner { state: Mutex::new(state), records, changes: watch::Sender::new(()) }))
    }

    /// Lets plugins register in this directory, until the future is dropped. It never returns.
    pub async fn serve(self, directory: PathBuf) {
        /// Ends the plugins' connections.
        struct Serving<'a>(&'a DeviceManager);
        impl Drop for Serving<'_> {
            fn drop(&mut self) {
                self.0.lock().resources.values_mut().for_each(Resource::disconnect);
            }
        }

        let _serving = Serving(&self);
        tokio::join!(server::serve(self.clone(), directory), self.save_resources());
    }

    /// The amounts by resource, for the node's status.
    #[must_use]
    pub fn amounts(&self) -> BTreeMap<String, Amount> {
        let amount = |resource: &Resource| {
            let capacity = if resource.is_abandoned() { 0 } else { resource.capacity? };
            let healthy = resource.ready().map(|(_, healthy)| healthy.len());
            Some(Amount { capacity, healthy: healthy.unwrap_or(0), has_plugin: healthy.is_some() })
        };
        let state = self.lock();
        state.resources.iter().filter_map(|(name, it)| Some((name.clone(), amount(it)?))).collect()
    }

    /// Changes whenever a container that has got no devices may get them now.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// Forgets the resources whose grace is over, unless one `is_in_use` by the Node object or by a
    /// pod. That one would pass for a resource of an administrator, which needs no devices.
    pub fn forget_abandoned(&self, is_in_use: impl Fn(&str) -> bool) {
        let resources = &mut self.lock().resources;
        let before = resources.len();
        resources.retain(|name, resource| !resource.is_abandoned() || is_in_use(name));
        if resources.len() < before {
            self.0.changes.send_replace(());
        }
    }

    /// The uids of the pods that hold devices.
    #[must_use]
    pub fn holders(&self) -> Vec<String> {
        self.lock().ledger.pods().cloned().collect()
    }

    /// Frees the devices of a pod whose containers have ended for good.
    pub fn release(&self, uid: &str) {
        let mut state = self.lock();
        if !state.ledger.release(uid) {
            return;
        }

        // Under the lock, so that no other pod's record has these devices before.
        if let Err(error) = self.0.records.remove_pod(uid) {
            warn!(uid, %error, "cannot remove the record of a pod's devices");
        }
        self.0.changes.send_replace(());
    }

    /// Connects to a plugin, which takes the place of an earlier one for its resource.
    pub(crate) async fn register(
        &self,
        name: &str,
        versions: &[String],
        socket: &Path,
        origin: &Path,
    ) -> Result<(), String> {
        if !versions.iter().any(|version| version == VERSION) {
            return Err(format!("the plugin does not speak {VERSION}, the version of this node"));
        }
        if !is_extended_resource(name) || !qualified_name(name).is_empty() {
            return Err(format!("the resource {name:.300} needs a name such as example.com/gpu"));
        }
        let client = PluginClient::connect(socket).await?;

        let state = &mut *self.lock();
        if state.resources.len() >= RESOURCES_MAX && !state.resources.contains_key(name) {
            return Err(format!("a node can have {RESOURCES_MAX} resources of plugins"));
        }
        state.connections += 1;
        state.ledger.forget_answers(name);
        let (number, origin) = (state.connections, origin.to_owned());
        let lists = self.clone().follow(name.to_owned(), number, client.clone());
        let _lists = AbortOnDropHandle::new(tokio::spawn(lists.boxed()));

        let resource = state.resources.entry(name.to_owned());
        let resource = resource.or_insert_with(|| Resource::new(None));
        resource.needs_pre_start = client.options.pre_start_required;
        resource.connection = Some(Connection { number, origin, client, healthy: None, _lists });
        info!(resource = name, "a device plugin has registered");
        Ok(())
    }

    /// Follows the lists of a plugin until it ends. It must register again then: whoever has its
    /// socket later may offer another resource.
    async fn follow(self, name: String, number: u64, client: PluginClient) {
        let follow = async {
            let mut lists = client.lists().await?;
            while let Some(list) = lists.receive().await? {
                self.set_devices(&name, number, list);
            }
            Ok::<(), GrpcError>(())
        };
        let error = follow.await.err().map(|error| format!("{:.300}", error.to_string()));

        warn!(resource = name, error, "a device plugin has ended");
        self.disconnect(&name, |connection| connection.number == number);
    }

    fn set_devices(&self, name: &str, number: u64, list: DeviceList) {
        // A device that is listed twice is healthy only if both entries say so.
        let mut devices = BTreeMap::new();
        for device in list.devices.into_iter().filter(|device| !device.id.is_empty()) {
            *devices.entry(device.id).or_insert(true) &= device.health == HEALTHY;
        }
        let capacity = Some(devices.len());
        let healthy = Some(devices.into_iter().filter_map(|(id, ok)| ok.then_some(id)).collect());

        let mut state = self.lock();
        let Some(resource) = state.resources.get_mut(name) else { return };
        let Some(connection) = resource.connection.as_mut().filter(|it| it.number == number) else {
            return;
        };
        if (&connection.healthy, resource.capacity) != (&healthy, capacity) {
            (connection.healthy, resource.capacity) = (healthy, capacity);
            self.0.changes.send_replace(());
        }
    }

    fn disconnect(&self, name: &str, is_meant: impl FnOnce(&Connection) -> bool) {
        if let Some(resource) = self.lock().resources.get_mut(name)
            && resource.connection.as_ref().is_some_and(is_meant)
        {
            resource.disconnect();
        }
    }

    /// Keeps the list of resources on disk. Without it, the next daemon would take a resource for
    /// one that needs no plugin, and start containers without their devices.
    async fn save_resources(&self) {
        let mut changes = self.subscribe();
        let mut saved = self.0.records.read_resources();
        loop {
            let capacities = self.capacities();
            if capacities == saved {
                // This cannot fail: the manager owns the sender.
                changes.changed().await.ok();
                continue;
            }

            let records = self.0.records.clone();
            let write = move || records.write_resources(&capacities).map(|()| capacities);
            match pontoon_blocking::spawn(write).await.unwrap_or_else(|e| Err(e.into())) {
                Ok(written) => saved = written,
                Err(error) => {
                    warn!(%error, "cannot record the resources of device plugins");
                    tokio::time::sleep(SAVE_PAUSE * 30).await;
                }
            }
            tokio::time::sleep(SAVE_PAUSE).await;
        }
    }

    fn capacities(&self) -> Capacities {
        let state = self.lock();
        state.resources.iter().filter_map(|(name, it)| Some((name.clone(), it.capacity?))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

/// Takes the plugins in `plugins_registry`.
impl PluginHandler for DeviceManager {
    fn kind(&self) -> &'static str {
        "DevicePlugin"
    }

    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>> {
        let Plugin { name, versions, endpoint, socket, .. } = plugin;
        Self::register(self, name, versions, endpoint, socket).boxed()
    }

    fn deregister(&self, plugin: &Plugin) {
        self.disconnect(&plugin.name, |connection| connection.origin == plugin.socket);
    }
}
