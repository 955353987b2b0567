//! Creates, starts, stops and removes local machines, and the bridge between them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use pontoon_container::Refusal;
use pontoon_files::remove_tree;
use pontoon_network::{Bridge, MachineLink, Masquerade, Network, NetworkError};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::lock::FileLock;
use crate::machine::{DaemonBinary, Machine, MachineState};
use crate::process::Process;
use crate::record::{is_missing, is_taken, read_record, write_json, write_record};
use crate::size::MachineSize;
use crate::{cgroup, disk, enter, shim, ssh_machine};

/// The highest number of a machine. The number is the last byte of its address; the host has 1, and
/// the first machine 2.
const MACHINE_NUMBER_MAX: u8 = 253;
/// How long a machine may take to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The MTU of the bridge.
const MTU: u32 = 1500;
/// The environment variable with the machine's name, in all its processes.
pub const MACHINE_VARIABLE: &str = "PONTOON_MACHINE";
/// Held while the bridge of a new directory is chosen, so that two directories do not get the same
/// one.
const BRIDGE_LOCK: &str = "/run/lock/pontoon-machines.lock";

/// Why an operation on a machine failed.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    #[error("{action} {}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{action} of machine {name}")]
    Network { action: &'static str, name: String, source: NetworkError },
    #[error("machine {0:?} not found; see `pontoon machine ls`")]
    NotFound(String),
    #[error("machine {0} already exists")]
    Exists(String),
    #[error(
        "invalid machine name {0:?}: use up to 32 of a-z, 0-9 and '-', beginning with a letter"
    )]
    Name(String),
    #[error("machine {0} is stopped; start it with `pontoon machine start {0}`")]
    Stopped(String),
    #[error("start machine {name}: {reason}; its log is {}", log.display())]
    Start { name: String, reason: String, log: PathBuf },
    #[error("there are {0} machines already, the maximum for one bridge")]
    Full(usize),
    #[error(
        "all 256 bridges for local machines, pntm0 to pntm255, exist; remove machines that are \
         not needed"
    )]
    NoFreeBridge,
    #[error("open the kernel's network configuration")]
    OpenNetwork(#[source] NetworkError),
    #[error("local machines need root")]
    NotRoot,
    #[error("{option} {wanted} is too large: this computer has {available} {unit}")]
    TooLarge { option: &'static str, wanted: u64, available: u64, unit: &'static str },
    #[error("limit machine {name}")]
    Limit { name: String, source: Refusal },
    #[error("remove the cgroups of machine {name}")]
    Cgroups { name: String, source: io::Error },
}

/// The machines below one directory. Each directory has its own bridge and subnet.
pub struct Machines {
    dir: PathBuf,
    network: Network,
}

/// The bridge of a directory's machines and its address, stored in `network.json`.
#[derive(Serialize, Deserialize)]
struct Subnet {
    bridge: String,
    address: Ipv4Net,
}

/// The cgroup of a new machine. Bridges are unique only in their network namespace, and cgroups on
/// the whole host, so the name has the namespace's number.
fn cgroup_parent(bridge: &str, name: &str) -> String {
    let namespace = rustix::fs::stat("/proc/self/ns/net").map_or(0, |stat| stat.st_ino);
    format!("{bridge}-{name}-{namespace:x}")
}

impl Machines {
    /// The machines below `dir`, which need not exist yet.
    ///
    /// # Errors
    /// When this process is not root, or the kernel offers no network namespaces.
    pub fn open(dir: &Path) -> Result<Self, MachineError> {
        if !rustix::process::geteuid().is_root() {
            return Err(MachineError::NotRoot);
        }
        let network = Network::new("machines").map_err(MachineError::OpenNetwork)?;
        Ok(Self { dir: dir.to_owned(), network })
    }

    /// All machines, sorted by name.
    ///
    /// # Errors
    /// When one's record cannot be read.
    pub fn list(&self) -> Result<Vec<Machine>, MachineError> {
        let entries = match fs::read_dir(&self.dir) {
            Ok(entries) => entries,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(source) => return Err(file_error("list", &self.dir, source)),
        };
        let mut machines = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|source| file_error("list", &self.dir, source))?;
            match read_record(&entry.path()) {
                Ok(machine) => machines.push(machine),
                // Not a machine, or just removed by another command.
                Err(MachineError::File { source, .. }) if is_missing(&source) => {}
                Err(error) => return Err(error),
            }
        }
        machines.sort_by(|a: &Machine, b| a.name.cmp(&b.name));
        Ok(machines)
    }

    /// One machine.
    ///
    /// # Errors
    /// When there is no machine with this name.
    pub fn get(&self, name: &str) -> Result<Machine, MachineError> {
        check_name(name)?;
        read_record(&self.dir.join(name)).map_err(|error| match error {
            MachineError::File { source, .. } if is_missing(&source) => {
                MachineError::NotFound(name.to_owned())
            }
            error => error,
        })
    }

    /// Creates a machine without starting it. `args` are passed to its daemon at every start.
    ///
    /// # Errors
    /// When the name is invalid or in use, the host is too small, or the bridge cannot be created.
    pub async fn create(
        &self,
        name: &str,
        args: &[String],
        size: MachineSize,
    ) -> Result<Machine, MachineError> {
        check_name(name)?;
        size.check(&self.dir)?;
        let global_lock = self.lock_all().await?;
        if is_taken(&self.dir, name)? {
            return Err(MachineError::Exists(name.to_owned()));
        }
        let others = self.list()?;
        let subnet = self.ensure_subnet(name).await?;
        let gateway = subnet.address.addr();
        let [a, b, c, _] = gateway.octets();
        let is_free =
            |number: &u8| others.iter().all(|other| other.address.addr().octets()[3] != *number);
        let number =
            (2..=MACHINE_NUMBER_MAX).find(is_free).ok_or(MachineError::Full(others.len()))?;
        let address = Ipv4Net::new(Ipv4Addr::new(a, b, c, number), subnet.address.prefix_len())
            .expect("the prefix is that of the subnet");
        let machine = Machine {
            name: name.to_owned(),
            address,
            gateway,
            cgroup_parent: cgroup_parent(&subnet.bridge, name),
            bridge: subnet.bridge,
            args: args.to_vec(),
            size,
            shim: None,
            init: None,
            is_stopping: false,
            dir: self.dir.join(name),
        };
        if let Some(megabytes) = size.disk_mb {
            disk::create(&machine, megabytes).map_err(|source| {
                // Without a record, nothing else would remove it.
                remove_tree(&machine.dir).ok();
                file_error("create the disk in", &machine.dir, source)
            })?;
        }
        write_record(&machine)?;
        drop(global_lock);
        Ok(machine)
    }

    /// Starts a machine. The placeholders `{data}`, `{run}`, `{name}` and `{cgroup}` in the
    /// binary's arguments are replaced with the machine's directories, its name, and the parent of
    /// its containers' cgroups.
    ///
    /// # Errors
    /// When it cannot be started. None of its processes is running then.
    pub async fn start(&self, name: &str, binary: &DaemonBinary) -> Result<Machine, MachineError> {
        let (_lock, mut machine) = loop {
            let (lock, machine) = self.lock(name).await?;
            if !machine.is_stopping {
                break (lock, machine);
            }
            drop(lock);
            self.finish_stop(machine).await?;
        };
        if machine.state() == MachineState::Running {
            return Ok(machine);
        }
        self.prepare(&machine).await?;
        let start_error = |reason: String| MachineError::Start {
            name: name.to_owned(),
            reason,
            log: machine.log_file(),
        };
        let log = File::options()
            .create(true)
            .append(true)
            .open(machine.log_file())
            .map_err(|source| file_error("open", &machine.log_file(), source))?;
        // The shim creates the namespaces and prints `UNSHARED`. Then it waits for a line, with
        // any text, so that their network can be connected, starts init, and prints init's PID.
        let mut child = Command::new("/proc/self/exe")
            .arg(shim::SUBCOMMAND)
            .arg(name)
            .arg(&machine.dir)
            .arg(&binary.path)
            .args(binary.args.iter().map(|arg| fill_in(arg, &machine)))
            .args(&machine.args)
            .env(MACHINE_VARIABLE, name)
            .env("PONTOON_DATA_DIR", machine.data_dir())
            .env("PONTOON_RUN_DIR", machine.run_dir())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .map_err(|e| start_error(e.to_string()))?;
        let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let mut next_line = || lines.next().and_then(Result::ok);
        if next_line().as_deref() != Some(shim::UNSHARED) {
            return Err(start_error("cannot create its namespaces".to_owned()));
        }
        let shim_pid = child.id();
        self.connect(&machine, shim_pid).await?;
        writeln!(child.stdin.take().expect("it is piped"), "go")
            .map_err(|e| start_error(e.to_string()))?;
        let init = next_line().and_then(|line| line.parse().ok()).and_then(Process::find);
        let init = init.ok_or_else(|| start_error("its init did not start".to_owned()))?;
        machine.shim = i32::try_from(shim_pid).ok().and_then(Process::find);
        machine.init = Some(init);
        reap_in_background(child);
        let recorded = write_record(&machine).and_then(|()| {
            if machine.size.disk_mb.is_none() {
                return Ok(());
            }
            disk::link_data(&machine, init.pid)
                .map_err(|source| file_error("link the disk in", &machine.dir, source))
        });
        if let Err(error) = recorded {
            // Nobody would know that it runs, and the next start would run a second daemon.
            init.signal(Signal::KILL);
            wait_for_exit(init, STOP_TIMEOUT).await;
            return Err(error);
        }
        Ok(machine)
    }

    /// Makes what a machine needs outside of its namespaces: bridge, directories and cgroup.
    async fn prepare(&self, machine: &Machine) -> Result<(), MachineError> {
        let global_lock = self.lock_all().await?;
        self.ensure_subnet(&machine.name).await?;
        drop(global_lock);
        self.remove_run_dir(machine)?;
        for dir in [machine.data_dir(), machine.run_dir()] {
            fs::create_dir_all(&dir).map_err(|source| file_error("make", &dir, source))?;
        }
        if machine.size.disk_mb.is_some() {
            disk::wait_until_unmounted(machine, STOP_TIMEOUT)
                .await
                .map_err(|source| file_error("mount the disk in", &machine.dir, source))?;
        }
        machine.size.limit(&machine.name, &machine.cgroup_parent)
    }

    /// Shuts a machine down, and kills it if that takes too long.
    ///
    /// # Errors
    /// When there is no such machine.
    pub async fn stop(&self, name: &str) -> Result<Machine, MachineError> {
        let (lock, mut machine) = self.lock(name).await?;
        machine.is_stopping = true;
        // A full disk must not keep it running.
        write_record(&machine).ok();
        drop(lock);
        self.finish_stop(machine).await
    }

    /// Shuts down a machine that is marked as stopping.
    async fn finish_stop(&self, stopping: Machine) -> Result<Machine, MachineError> {
        // Without the machine's lock, so that another command can kill it meanwhile.
        if let Some(init) = stopping.init {
            init.signal(Signal::TERM);
            wait_for_exit(init, STOP_TIMEOUT).await;
        }
        let (_lock, machine) = self.lock(&stopping.name).await?;
        if machine.init != stopping.init {
            // Another command has killed it, and may have started it again.
            return Ok(machine);
        }
        self.kill_processes(machine).await
    }

    /// Kills all processes of a machine at once, as in a power failure.
    ///
    /// # Errors
    /// When there is no such machine.
    pub async fn kill(&self, name: &str) -> Result<Machine, MachineError> {
        let (_lock, machine) = self.lock(name).await?;
        self.kill_processes(machine).await
    }

    /// Removes a machine and its data; with the last one, also the bridge.
    ///
    /// # Errors
    /// When there is no such machine, or a part of it cannot be removed.
    pub async fn remove(&self, name: &str) -> Result<(), MachineError> {
        let (lock, machine) = self.lock(name).await?;
        let machine = self.kill_processes(machine).await?;
        let global_lock = self.lock_all().await?;
        self.detach(&machine).await?;
        remove_cgroups(&machine).await?;
        remove_tree(&machine.dir).map_err(|source| file_error("remove", &machine.dir, source))?;
        lock.remove().map_err(|source| file_error("remove the lock of", &machine.dir, source))?;
        if self.list()?.is_empty() {
            let gateway = Ipv4Net::new(machine.gateway, machine.address.prefix_len());
            let subnet = gateway.expect("the prefix is that of the machine's address");
            let nat = masquerade(&machine.bridge, subnet, name)?;
            let removed = nat.remove().await;
            removed.map_err(|e| network_error("remove the masquerading", name, e))?;
            let action = "remove the bridge";
            self.network
                .detach(&machine.bridge)
                .await
                .map_err(|e| network_error(action, name, e))?;
            self.remove_dir()?;
            global_lock
                .remove()
                .map_err(|source| file_error("remove the lock of", &self.dir, source))?;
        }
        Ok(())
    }

    /// Connects or disconnects a machine's network cable: sets its link up or down.
    ///
    /// # Errors
    /// When the machine does not run.
    pub async fn set_connected(&self, name: &str, connected: bool) -> Result<(), MachineError> {
        let machine = self.get(name)?;
        let result = self.network.set_up(&machine.host_interface(), connected).await;
        result.map_err(|e| network_error("set the link", name, e))
    }

    /// The command that runs `words` inside a machine, with the caller's terminal.
    ///
    /// # Errors
    /// When the machine does not run.
    pub fn command(&self, name: &str, words: &[String]) -> Result<Command, MachineError> {
        let machine = self.get(name)?;
        let pid = machine.init_pid().ok_or_else(|| MachineError::Stopped(name.to_owned()))?;
        let mut command = Command::new("/proc/self/exe");
        command
            .arg(enter::SUBCOMMAND)
            .arg(pid.to_string())
            // Without limits, a machine's processes stay in the cgroups of the command's caller.
            .arg(if machine.size.has_cgroup() { machine.cgroup_parent.as_str() } else { "" })
            .args(words)
            .env(MACHINE_VARIABLE, name)
            .env("PONTOON_DATA_DIR", machine.data_dir())
            .env("PONTOON_RUN_DIR", machine.run_dir());
        Ok(command)
    }

    /// Connects the network namespace of process `pid` to the bridge.
    async fn connect(&self, machine: &Machine, pid: u32) -> Result<(), MachineError> {
        let link = MachineLink {
            netns: PathBuf::from(format!("/proc/{pid}/ns/net")),
            host_ifname: machine.host_interface(),
            ifname: "eth0".to_owned(),
            address: machine.address,
            gateway: Some(machine.gateway),
            mtu: MTU,
            bridge: machine.bridge.clone(),
        };
        let result = self.network.attach_machine(link).await;
        result.map_err(|e| network_error("connect the network", &machine.name, e))
    }

    async fn detach(&self, machine: &Machine) -> Result<(), MachineError> {
        let result = self.network.detach(&machine.host_interface()).await;
        result.map(drop).map_err(|e| network_error("disconnect the network", &machine.name, e))
    }

    /// Kills all processes of a machine, and records that it is stopped.
    async fn kill_processes(&self, mut machine: Machine) -> Result<Machine, MachineError> {
        // Disconnect it first: the kernel closes the connections of a killed process, and after a
        // power failure its peers would see none of that.
        self.detach(&machine).await?;
        for process in [machine.init, machine.shim].into_iter().flatten() {
            process.signal(Signal::KILL);
            wait_for_exit(process, STOP_TIMEOUT).await;
        }
        (machine.init, machine.shim, machine.is_stopping) = (None, None, false);
        write_record(&machine)?;
        Ok(machine)
    }

    /// Removes the directory of all machines after the last local one, except for the records of
    /// those that are reached by ssh.
    fn remove_dir(&self) -> Result<(), MachineError> {
        let (path, removed) = match ssh_machine::list(&self.dir)?.is_empty() {
            true => (self.dir.clone(), remove_tree(&self.dir)),
            false => {
                let path = self.subnet_file();
                (path.clone(), fs::remove_file(path))
            }
        };
        removed.map_err(|source| file_error("remove", &path, source))
    }

    /// The file with the subnet and the bridge.
    fn subnet_file(&self) -> PathBuf {
        self.dir.join("network.json")
    }

    /// Removes the sockets of an earlier run.
    fn remove_run_dir(&self, machine: &Machine) -> Result<(), MachineError> {
        match remove_tree(&machine.run_dir()) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                Err(file_error("empty", &machine.run_dir(), e))
            }
            _ => Ok(()),
        }
    }

    /// The subnet and bridge of the machines. They are created with the first machine, and the
    /// bridge again after a reboot. `name` is the machine to name in errors.
    async fn ensure_subnet(&self, name: &str) -> Result<Subnet, MachineError> {
        let path = self.subnet_file();
        let stored =
            fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Subnet>(&bytes).ok());
        // Held until the bridge exists, which shows other directories that its number is in use.
        let mut bridge_lock = None;
        let subnet = match stored {
            Some(subnet) => subnet,
            None => {
                let lock = Path::new(BRIDGE_LOCK);
                let acquired = FileLock::acquire(lock).await;
                bridge_lock = Some(acquired.map_err(|source| file_error("lock", lock, source))?);
                // Other directories have the bridges `pntm0`, `pntm1`, … of this host.
                let links = self.network.links().await;
                let links = links.map_err(|e| network_error("list the links", name, e))?;
                let is_free =
                    |number: &u8| links.iter().all(|link| link.name != format!("pntm{number}"));
                let number = (0..=u8::MAX).find(is_free).ok_or(MachineError::NoFreeBridge)?;
                let address =
                    Ipv4Net::new(Ipv4Addr::new(10, 213, number, 1), 24).expect("24 is a prefix");
                let subnet = Subnet { bridge: format!("pntm{number}"), address };
                write_json(&path, &subnet)?;
                subnet
            }
        };
        let bridge = Bridge { name: subnet.bridge.clone(), address: subnet.address, mtu: MTU };
        let created = self.network.ensure_bridge(bridge).await;
        created.map_err(|e| network_error("create the bridge", name, e))?;
        if let Some(lock) = bridge_lock {
            let removed = lock.remove();
            removed.map_err(|source| file_error("unlock", Path::new(BRIDGE_LOCK), source))?;
        }
        let nat = masquerade(&subnet.bridge, subnet.address, name)?;
        let created = nat.ensure().await;
        created.map_err(|e| network_error("set up the masquerading", name, e))?;
        // Forwarding must be on for all devices of the host: replies can arrive on any of them.
        let enabled = self.network.ensure_router().await;
        enabled.map_err(|e| network_error("enable forwarding", name, e))?;
        Ok(subnet)
    }

    /// Acquires the lock of all machines of this directory. It is held while machines are created
    /// or removed, so that two commands do not choose the same address. Lock order: a machine's
    /// lock first, then this one.
    async fn lock_all(&self) -> Result<FileLock, MachineError> {
        let path = self.dir.with_extension("lock");
        FileLock::acquire(&path).await.map_err(|source| file_error("lock", &path, source))
    }

    /// Acquires a machine's lock, which is held while it is started, killed or removed. Returns its
    /// current record, too.
    async fn lock(&self, name: &str) -> Result<(FileLock, Machine), MachineError> {
        self.get(name)?;
        let path = self.dir.join(format!("{name}.lock"));
        let lock =
            FileLock::acquire(&path).await.map_err(|source| file_error("lock", &path, source))?;
        match self.get(name) {
            Ok(machine) => Ok((lock, machine)),
            // It was removed meanwhile: remove the new lock file, and the directory if it is empty.
            Err(error) => {
                lock.remove().map_err(|source| file_error("remove", &path, source))?;
                fs::remove_dir(&self.dir).ok();
                Err(error)
            }
        }
    }
}

/// Removes a machine's cgroups. The kernel allows this a moment after the last process has exited.
async fn remove_cgroups(machine: &Machine) -> Result<(), MachineError> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        match cgroup::remove(&machine.cgroup_parent) {
            Ok(()) => return Ok(()),
            Err(source) if Instant::now() > deadline => {
                return Err(MachineError::Cgroups { name: machine.name.clone(), source });
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Waits until the process has exited, at most for `timeout`.
async fn wait_for_exit(process: Process, timeout: Duration) {
    let deadline = Instant::now() + timeout;
    while process.is_alive() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The shim is a child of this process, which must wait for it to avoid a zombie.
fn reap_in_background(mut child: std::process::Child) {
    let reaper = std::thread::Builder::new().name("machine".to_owned()).spawn(move || child.wait());
    if let Err(error) = reaper {
        tracing::debug!(%error, "cannot wait for a machine's shim");
    }
}

/// Replaces the placeholders in an argument of the daemon.
fn fill_in(arg: &str, machine: &Machine) -> String {
    arg.replace("{data}", &machine.data_dir().to_string_lossy())
        .replace("{run}", &machine.run_dir().to_string_lossy())
        .replace("{name}", &machine.name)
        .replace("{cgroup}", &machine.cgroup_parent)
}

pub(crate) fn check_name(name: &str) -> Result<(), MachineError> {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let begins_with_letter = name.bytes().next().is_some_and(|b| b.is_ascii_lowercase());
    let is_valid = name.len() <= 32 && name.bytes().all(is_allowed) && begins_with_letter;
    (is_valid && !name.ends_with('-'))
        .then_some(())
        .ok_or_else(|| MachineError::Name(name.to_owned()))
}

pub(crate) fn file_error(action: &'static str, path: &Path, source: io::Error) -> MachineError {
    MachineError::File { action, path: path.to_owned(), source }
}

/// The masquerading of a bridge's machines, in an nftables table with the bridge's name. `name` is
/// the machine to name in errors.
fn masquerade(bridge: &str, subnet: Ipv4Net, name: &str) -> Result<Masquerade, MachineError> {
    Masquerade::new(bridge, subnet.trunc())
        .map_err(|e| network_error("set up the masquerading", name, e))
}

fn network_error(action: &'static str, name: &str, source: NetworkError) -> MachineError {
    MachineError::Network { action, name: name.to_owned(), source }
}
