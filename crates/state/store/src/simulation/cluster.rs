//! The simulated machines and their processes: starting, killing and upgrading members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::dice::Dice;
use super::disk::Disk;
use super::host::{Death, DriftingClock, SimulatedHost};
use super::network::{HostTransport, SimulatedNetwork};
use crate::testing::member;
use crate::{MemberId, OLDEST_PROTOCOL, OpenError, PROTOCOL, Store, StoreConfig, StoreTuning};

/// Retry interval for raising the protocol version.
const UPGRADE_RETRY: Duration = Duration::from_secs(1);

/// A machine: the state that survives its processes.
pub(crate) struct SimulatedMachine {
    pub(crate) disk: Arc<Disk>,
    pub(crate) clock: Arc<DriftingClock>,
    /// The running process.
    pub(crate) process: Option<SimulatedProcess>,
    /// The number of processes that were started.
    pub(crate) processes: u64,
    /// Removed from the cluster, and not started again.
    pub(crate) retired: bool,
}

impl SimulatedMachine {
    /// Applies the effects of a host's death to the disk.
    fn apply_death(&self, dead: &SimulatedHost) {
        if dead.has_lost_power() {
            self.disk.lose_power();
        }
        self.disk.unfreeze();
    }
}

/// A running process.
#[derive(Clone)]
pub(crate) struct SimulatedProcess {
    pub(crate) host: Arc<SimulatedHost>,
    pub(crate) store: Store,
    /// The number of the process on its machine.
    pub(crate) number: u64,
}

/// All machines and the network.
pub(crate) struct StoreWorld {
    pub(crate) net: Arc<SimulatedNetwork>,
    pub(crate) machines: BTreeMap<MemberId, SimulatedMachine>,
    pub(crate) tuning: StoreTuning,
    pub(crate) dice: Dice,
    /// Set if the first process of each machine runs an older binary.
    pub(crate) upgrading: bool,
    /// When the leader was last told to raise the protocol version.
    last_upgrade: Option<Instant>,
}

impl StoreWorld {
    pub(crate) fn new(mut dice: Dice, tuning: StoreTuning) -> StoreWorld {
        let net = SimulatedNetwork::new(dice.fork());
        StoreWorld {
            net,
            machines: BTreeMap::new(),
            tuning,
            dice,
            upgrading: false,
            last_upgrade: None,
        }
    }

    /// Adds a machine and starts its store on an empty disk.
    async fn add_machine(&mut self, id: MemberId) -> Result<(), OpenError> {
        self.prepare_machine(id);
        self.start(id).await.map(|_| ())
    }

    /// Adds a machine with an empty disk.
    pub(crate) fn prepare_machine(&mut self, id: MemberId) {
        let disk = Disk::new(self.dice.fork());
        let machine = SimulatedMachine {
            disk,
            clock: DriftingClock::new(),
            process: None,
            processes: 0,
            retired: false,
        };
        self.machines.insert(id, machine);
    }

    /// Starts the store of a machine. `false` if the machine died again while it started.
    pub(crate) async fn start(&mut self, id: MemberId) -> Result<bool, OpenError> {
        let dice = self.dice.fork();
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        machine.clock.restart();
        let host =
            SimulatedHost::new(id, Arc::clone(&machine.disk), Arc::clone(&machine.clock), dice);
        machine.processes += 1;
        let number = machine.processes;
        self.net.register(&host, None);
        self.net.reset(id);
        let is_old = self.upgrading && number == 1;
        let protocol = if is_old { OLDEST_PROTOCOL } else { PROTOCOL };
        let config =
            StoreConfig { protocol, tuning: self.tuning.clone(), ..StoreConfig::new("/store", id) };
        let transport =
            Arc::new(HostTransport { net: Arc::clone(&self.net), host: Arc::clone(&host) });
        let opening = host.spawn(Store::open(config, transport));
        let opened = tokio::select! {
            biased;
            () = host.death() => None,
            opened = opening => opened.ok(),
        };
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        match opened {
            Some(Ok(store)) => {
                self.net.register(&host, Some(store.clone()));
                machine.process = Some(SimulatedProcess { host, store, number });
                Ok(true)
            }
            Some(Err(error)) => {
                host.die(Death::Kill);
                Err(error)
            }
            None => {
                machine.apply_death(&host);
                Ok(false)
            }
        }
    }

    /// The machines that run the older binary.
    pub(crate) fn not_upgraded(&self) -> Vec<MemberId> {
        let old = self.machines.iter().filter(|(_, m)| self.upgrading && m.processes <= 1);
        old.filter(|(_, machine)| machine.process.is_some()).map(|(id, _)| *id).collect()
    }

    /// Makes the leader raise the protocol version once no machine runs the older binary.
    pub(crate) fn upgrade(&mut self) {
        self.upgrading &= !self.machines.is_empty() && !self.not_upgraded().is_empty();
        let leader = self
            .processes()
            .into_iter()
            .find(|(_, process)| process.store.leadership().borrow().is_me);
        let Some((_, SimulatedProcess { host, store, .. })) = leader else { return };
        let is_due = self.last_upgrade.is_none_or(|at| at.elapsed() > UPGRADE_RETRY);
        if !self.upgrading && is_due && store.protocol() < PROTOCOL {
            self.last_upgrade = Some(Instant::now());
            host.spawn(async move { store.upgrade(PROTOCOL).await });
        }
    }

    /// Ends the process of a machine.
    pub(crate) async fn kill(&mut self, id: MemberId, death: Death) {
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        let Some(process) = machine.process.take() else { return };
        process.host.die(death);
        let host = process.host;
        drop(process.store);
        // Let its tasks release their resources.
        for _ in 0..4 {
            tokio::task::yield_now().await;
        }
        machine.apply_death(&host);
    }

    /// The running processes by member.
    pub(crate) fn processes(&self) -> Vec<(MemberId, SimulatedProcess)> {
        let processes = self.machines.iter();
        processes.filter_map(|(id, machine)| Some((*id, machine.process.clone()?))).collect()
    }

    /// Starts the first `size` members as one cluster.
    pub(crate) async fn form_cluster(&mut self, size: MemberId) -> Result<(), String> {
        for id in 1..=size {
            self.add_machine(id).await.map_err(|error| format!("member {id}: {error}"))?;
            let first = self.machines[&1].process.clone().expect("the process was started");
            let store = first.store.clone();
            let joined = first.host.spawn(async move {
                if id == 1 {
                    store.bootstrap(member(1)).await
                } else {
                    store.add_member(member(id)).await
                }
            });
            let joined = joined.await.map_err(|error| error.to_string())?;
            joined.map_err(|error| format!("member {id} was not added: {error}"))?;
        }
        Ok(())
    }
}
