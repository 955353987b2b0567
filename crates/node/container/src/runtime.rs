//! The daemon's entry point: creates sandboxes, connects to their shims, and publishes their
//! events.

mod cgroups;
mod cleanup;
mod container;
mod outdated;
mod pause;
mod protection;
mod recovery;
mod spawn;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::broadcast;

pub use self::outdated::outdated_sandboxes;
use crate::cgroup::Hierarchies;
use crate::error::{ContainerError, Result};
use crate::info::RuntimeEvent;
use crate::protocol::{ContainerEvent, SandboxInfo, ShimConfig, ShimRequest, ShimResponse};
use crate::sandbox::{RESPONSE_TIMEOUT, Sandbox, ShimConnection};
use crate::spec::{SandboxSpec, check_id};
use cleanup::Leftovers;

/// How many events a slow subscriber may lag behind before the oldest are dropped.
const EVENT_BUFFER: usize = 1024;

/// The directories and the cgroup of a runtime. It writes nothing outside of them, so several
/// runtimes can share a machine.
#[derive(Clone, Debug)]
pub struct RuntimeConfig {
    /// Persistent state: the containers' writable layers. Best on the same disk as the image
    /// layers.
    pub state_dir: PathBuf,
    /// Sockets and mount points. May be on a tmpfs.
    pub run_dir: PathBuf,
    /// The parent cgroup, relative to each hierarchy's mount, such as `pontoon/node-1`. Unique to
    /// this runtime.
    pub cgroup_parent: String,
    /// The binary whose `main` calls `shim::run_if_shim`; `/proc/self/exe` for this one.
    pub exe: PathBuf,
}

/// Creates and recovers sandboxes. Clones share one runtime.
#[derive(Clone, Debug)]
pub struct SandboxRuntime {
    inner: Arc<RuntimeInner>,
}

#[derive(Debug)]
struct RuntimeInner {
    config: RuntimeConfig,
    spawner: spawn::Spawner,
    events: broadcast::Sender<RuntimeEvent>,
    leftovers: Leftovers,
    /// See [`SandboxRuntime::silent`].
    silent: Mutex<BTreeSet<String>>,
}

impl SandboxRuntime {
    /// Creates the directories. Starts nothing.
    pub fn new(config: RuntimeConfig) -> Result<Self> {
        let spawner = spawn::Spawner::new(&config.exe)?;
        for dir in [config.state_dir.join("sandboxes"), config.run_dir.join("sandboxes")] {
            create_dir(&dir)?;
        }
        let (events, _) = broadcast::channel(EVENT_BUFFER);
        let (leftovers, silent) = (Leftovers::default(), Mutex::default());
        Ok(Self { inner: Arc::new(RuntimeInner { config, spawner, events, leftovers, silent }) })
    }

    /// Checks whether the machine's cgroups can limit containers, as far as that is possible
    /// without starting one; creates only the parent cgroup. The error says how to fix the machine.
    /// Call it periodically, since mounts can change.
    pub fn check_cgroups(&self) -> Result<()> {
        Ok(hierarchies()?.check(self.inner.config.cgroup_parent.trim_matches('/'))?)
    }

    /// The cgroup above those of all sandboxes, relative to each hierarchy's mount.
    pub fn cgroup_parent(&self) -> &str {
        &self.inner.config.cgroup_parent
    }

    /// The binary that shims run.
    pub(crate) fn binary(&self) -> &Path {
        &self.inner.config.exe
    }

    /// Whether the machine's cgroups can limit the number of processes. A few kernels lack that.
    pub fn can_limit_pids(&self) -> bool {
        hierarchies().is_ok_and(|hierarchies| hierarchies.with_controller("pids").is_some())
    }

    /// Whether the process that forks shims was started. The first sandbox does that.
    pub fn has_spawner(&self) -> bool {
        self.inner.spawner.is_started()
    }

    /// Ends that process, to free its memory. Shims keep running, and the next sandbox restarts it.
    pub fn stop_spawner(&self) {
        self.inner.spawner.stop();
    }

    /// Subscribes to the events of all sandboxes, recovered ones included. After `Lagged`, list the
    /// containers again.
    pub fn events(&self) -> broadcast::Receiver<RuntimeEvent> {
        self.inner.events.subscribe()
    }

    /// Starts a shim, which creates the sandbox's namespaces. If a dead sandbox with this id could
    /// not be removed before, that is done first. Cleans up after a failure; anything that cannot
    /// be removed is recorded as a leftover.
    pub async fn create_sandbox(&self, spec: SandboxSpec) -> Result<Sandbox> {
        check_id(&spec.id)?;
        self.remove_leftover(&spec.id).await?;
        let id = spec.id.clone();
        create_new_dir(&self.run_dir(&id), &id)?;
        match self.start_shim(spec).await {
            Ok(sandbox) => Ok(sandbox),
            Err(error) => {
                // `clean_up` logs its own error and records the leftover.
                drop(self.clean_up(&id).await);
                Err(error)
            }
        }
    }

    async fn start_shim(&self, spec: SandboxSpec) -> Result<Sandbox> {
        self.create_below_parent(&spec)?;
        let config = &self.shim_config(spec);
        create_dir(&config.state_dir)?;
        self.inner.spawner.spawn(config).await?;
        self.connect(&config.spec.id, RESPONSE_TIMEOUT).await
    }

    /// Removes the runtime's own directories and cgroup if they contain no sandbox. For a node that
    /// leaves the cluster.
    pub async fn release(&self) -> Result<()> {
        let config = &self.inner.config;
        for dir in [&config.run_dir, &config.state_dir] {
            cleanup::remove_empty(&dir.join("sandboxes"))?;
            cleanup::remove_empty(dir)?;
        }
        if let Ok(all) = hierarchies()?.with_optional() {
            if !config.run_dir.join("sandboxes").exists() {
                let parent = config.cgroup_parent.trim_matches('/');
                all.remove_shims(parent).map_err(|source| ContainerError::File {
                    action: "end the shims in cgroup",
                    path: parent.into(),
                    source,
                })?;
            }
            all.remove_empty(&config.cgroup_parent);
        }
        Ok(())
    }

    /// Connects to the shim and subscribes to its events. Kills a shim that does not respond in
    /// time: after an error the caller cleans up as after a dead sandbox.
    async fn connect(&self, id: &str, timeout: Duration) -> Result<Sandbox> {
        let run_dir = self.run_dir(id);
        let mut subscription = ShimConnection::open(id, &run_dir).await?;
        let info = match subscribe(id, &mut subscription, timeout).await {
            Ok(info) => info,
            Err(error) => {
                // The shim runs outside of the sandbox's cgroup, so the clean-up would miss it.
                subscription.kill_shim();
                return Err(error);
            }
        };
        let sandbox = Sandbox::new(id, run_dir, info, self.clone());
        tokio::spawn(forward_events(subscription, sandbox.clone(), self.inner.events.clone()));
        Ok(sandbox)
    }

    fn shim_config(&self, spec: SandboxSpec) -> ShimConfig {
        ShimConfig {
            run_dir: self.run_dir(&spec.id),
            state_dir: self.state_dir(&spec.id),
            cgroup: self.cgroup(&spec.id),
            spec,
        }
    }

    fn run_dir(&self, id: &str) -> PathBuf {
        self.inner.config.run_dir.join("sandboxes").join(id)
    }

    /// The sandbox's directory for state that must survive a reboot: the containers' writable
    /// layers.
    pub fn state_dir(&self, id: &str) -> PathBuf {
        self.inner.config.state_dir.join("sandboxes").join(id)
    }
}

/// The mounted cgroup hierarchies. An operator may mount another while the daemon runs.
fn hierarchies() -> Result<Hierarchies> {
    Hierarchies::current().map_err(|source| ContainerError::File {
        action: "read",
        path: "/proc/self/mountinfo".into(),
        source,
    })
}

/// Requests the shim's information and its events.
async fn subscribe(id: &str, shim: &mut ShimConnection, timeout: Duration) -> Result<SandboxInfo> {
    let requests = [ShimRequest::Info, ShimRequest::Subscribe];
    match <[_; 2]>::try_from(shim.request_all(&requests, timeout).await?) {
        Ok([ShimResponse::Info(info), ShimResponse::Done]) => Ok(info),
        _ => Err(ContainerError::Protocol(id.to_owned())),
    }
}

/// Forwards a shim's events until it has exited.
async fn forward_events(
    mut subscription: ShimConnection,
    sandbox: Sandbox,
    events: broadcast::Sender<RuntimeEvent>,
) {
    let id = || sandbox.id().to_owned();
    while let Ok(response) = subscription.next_response().await {
        let event = match response {
            ShimResponse::Event(ContainerEvent::Started { container, at }) => {
                RuntimeEvent::Started { sandbox: id(), container, at }
            }
            ShimResponse::Event(ContainerEvent::Exited { container, exit }) => {
                RuntimeEvent::Exited { sandbox: id(), container, exit }
            }
            // A subscription has no other responses.
            _ => break,
        };
        // Fails without subscribers, which is fine: new ones list the containers first.
        drop(events.send(event));
    }
    if !sandbox.is_removed() {
        drop(events.send(RuntimeEvent::SandboxDied { sandbox: id() }));
    }
}

fn create_dir(path: &Path) -> Result<()> {
    std::fs::create_dir_all(path).map_err(|source| ContainerError::File {
        action: "create directory",
        path: path.into(),
        source,
    })
}

fn create_new_dir(path: &Path, id: &str) -> Result<()> {
    std::fs::create_dir(path).map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => ContainerError::SandboxExists(id.to_owned()),
        _ => ContainerError::File { action: "create directory", path: path.into(), source },
    })
}
