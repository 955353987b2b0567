//! The bridge networks of this node. Like its containers they belong to the node, and each has a
//! file in its data directory.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ipnet::Ipv4Net;
use jiff::Timestamp;
use parking_lot::MutexGuard;
use pontoon_agent_network::{Bridge, DEFAULT_BRIDGE};
use pontoon_docker_types::names::Labels;
use pontoon_files::{damage, spare};
use pontoon_metrics::maps::Counted;
use pontoon_model::names::DOCKER_NETWORKS_DIRECTORY;
use serde::{Deserialize, Serialize};

/// The ID under which the default network is stored. Clients see that of `builtin::BRIDGE`.
pub const DEFAULT_ID: &str = "default";
/// The digits of a network's ID in the name of its device.
const DEVICE_DIGITS: usize = 12;
/// The prefix of the options that Docker defines. Others are for other drivers, and only stored.
pub const DOCKER_OPTIONS: &str = "com.docker.network.";

/// Subnets that are in use. Those with a description cannot be chosen even by the user.
pub(super) type UsedSubnets = BTreeMap<Ipv4Net, Option<String>>;

/// A bridge network, as it is stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BridgeNetwork {
    pub id: String,
    pub name: String,
    pub created: Timestamp,
    pub bridge: Bridge,
    /// The part of the subnet from which members get their addresses.
    pub ip_range: Option<Ipv4Net>,
    /// Addresses that no member gets, by name.
    pub reserved: BTreeMap<String, Ipv4Addr>,
    pub attachable: bool,
    pub labels: Labels,
    /// As the client has sent them. `bridge` has what they mean.
    pub options: Labels,
    /// Empty, or `None` if the client has sent none. Some compare them with what they get back.
    pub ipam_options: Option<Labels>,
}

impl BridgeNetwork {
    /// A network with the defaults.
    pub fn new(id: String, name: &str, subnet: Ipv4Net) -> Self {
        let device = match id.as_str() {
            DEFAULT_ID => DEFAULT_BRIDGE.to_owned(),
            id => format!("br-{id:.DEVICE_DIGITS$}"),
        };
        let gateway = subnet.hosts().next().unwrap_or(subnet.network());
        let address = Ipv4Net::new_assert(gateway, subnet.prefix_len());
        let (internal, masquerade, connects_members) = (false, true, true);
        Self {
            id,
            name: name.to_owned(),
            created: Timestamp::now(),
            bridge: Bridge {
                device,
                address,
                ipv6: None,
                mtu: None,
                internal,
                masquerade,
                connects_members,
            },
            ip_range: None,
            reserved: BTreeMap::new(),
            attachable: false,
            labels: Labels::new(),
            options: Labels::new(),
            ipam_options: None,
        }
    }

    pub fn subnet(&self) -> Ipv4Net {
        self.bridge.address.trunc()
    }
}

/// All bridge networks of this node.
pub struct BridgeTable {
    pub(super) directory: PathBuf,
    /// By their IDs.
    networks: Counted<BTreeMap<String, Arc<BridgeNetwork>>>,
    /// Held while a network is created or removed.
    pub(super) changing: tokio::sync::Mutex<()>,
}

impl BridgeTable {
    /// Reads the networks below a node's data directory.
    pub fn open(data_dir: &Path) -> Self {
        let directory = data_dir.join(DOCKER_NETWORKS_DIRECTORY);
        let paths = fs::read_dir(&directory).into_iter().flatten().flatten().map(|one| one.path());
        let read = |path: PathBuf| {
            let parse = |bytes: &[u8]| serde_json::from_slice::<BridgeNetwork>(bytes);
            let read = || {
                spare::repair(&path, &|bytes| parse(bytes).is_ok())?;
                io::Result::Ok(parse(&fs::read(&path)?)?)
            };
            let network: BridgeNetwork = read()
                .inspect_err(|error| {
                    let advice = format!(
                        "the network can't be loaded ({error}). Create it again with `docker \
                         network create`, then delete the file and restart the daemon"
                    );
                    damage::report(&path, &advice);
                })
                .ok()?;
            Some((network.id.clone(), Arc::new(network)))
        };
        let files = paths.filter(|path| path.extension().is_some_and(|ending| ending == "json"));
        let networks = Counted::new(files.filter_map(read).collect());
        Self { directory, networks, changing: tokio::sync::Mutex::default() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<BridgeNetwork>>> {
        // Each change is a single map operation.
        self.networks.lock()
    }

    /// All networks, the default one included once it was used.
    pub(crate) fn all(&self) -> Vec<Arc<BridgeNetwork>> {
        self.lock().values().cloned().collect()
    }

    /// The network with this full ID or this name.
    pub fn get(&self, wanted: &str) -> Option<Arc<BridgeNetwork>> {
        let networks = self.lock();
        let named = || networks.values().find(|network| network.name == wanted);
        networks.get(wanted).or_else(named).cloned()
    }

    pub(super) fn path(&self, id: &str) -> PathBuf {
        self.directory.join(format!("{id}.json"))
    }

    /// The subnets of the networks, with `others`.
    pub(super) fn with_subnets(&self, mut others: UsedSubnets) -> UsedSubnets {
        let used =
            |one: &Arc<BridgeNetwork>| (one.subnet(), Some(format!("the network {}", one.name)));
        others.extend(self.lock().values().map(used));
        others
    }
}
