//! Runs the self-test's pod and build step, in one sandbox that is removed afterwards.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use pontoon_admin_types::cluster::self_test::{Check, SelfTest};
use pontoon_agent_network::{BuildNetwork, Networking, PodNetworkError};
use pontoon_container::{
    AttachStdin, ContainerError, ContainerSpec, DockerOptions, ResourceLimits, Rootfs, Sandbox,
    SandboxRuntime, SandboxSpec, User,
};
use pontoon_image::{ImageError, ImageStore, builtin};
use thiserror::Error;
use tracing::warn;

use super::program::{BUILT_FILE, NO_ANSWER, Task};
use crate::config::AgentConfig;
use crate::exec_output::read_beginning;
use crate::mount_points;
use crate::pod::sysctls::sysctls;

pub(super) const OWN_BINARY: &str = "/proc/self/exe";
/// The sandbox has no pod record, so the next daemon removes it if this one is killed.
const SANDBOX: &str = "self-test";
/// The user and group `nobody`.
const NOBODY: u32 = 65_534;
const BUILD_MEMORY_BYTES: u64 = 256 << 20;
/// A container takes milliseconds, except on an overloaded machine.
const RUN_TIMEOUT: Duration = Duration::from_secs(20);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The file systems that often can't be the upper layer of an overlay, by their magic numbers.
const UNSUITABLE_FILE_SYSTEMS: [(u32, &str); 6] = [
    (0x794c_7630, "overlayfs"),
    (0x6969, "NFS"),
    (0x2fc1_2fc1, "ZFS"),
    (0x6573_5546, "FUSE"),
    (0xfe53_4d42, "SMB"),
    (0xff53_4d42, "SMB"),
];

/// Why a container of the self-test has not done its task.
#[derive(Debug, Error)]
pub(super) enum TestError {
    #[error("cannot create the built-in image: {0}")]
    Image(#[from] ImageError),
    #[error(transparent)]
    Runtime(#[from] ContainerError),
    #[error("cannot connect it to the pod network: {0}")]
    Network(#[from] PodNetworkError),
    #[error("cannot use {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("its program exited with code {code}: {output}")]
    Exit { code: i32, output: String },
    #[error("it did not finish in time")]
    Timeout,
    #[error("the test was cancelled")]
    Cancelled,
}

/// The checks that need containers.
#[derive(Clone, Debug)]
pub(crate) struct ContainerResults {
    pub pod: Check,
    pub build: Check,
    pub cluster_dns: Check,
}

impl ContainerResults {
    pub(super) fn without_pod(error: &TestError, data_dir: &Path) -> Self {
        let advice = match error {
            TestError::Runtime(_) => file_system_advice(data_dir).unwrap_or_default(),
            _ => String::new(),
        };
        let skipped = Check::skipped("needs a pod");
        Self {
            pod: Check::failed(format!("this server cannot run a test pod: {error}{advice}")),
            build: skipped.clone(),
            cluster_dns: skipped,
        }
    }

    /// The results of a test that hangs.
    pub(crate) fn timed_out() -> Self {
        Self::without_pod(&TestError::Timeout, Path::new("/"))
    }

    pub(crate) fn with(self, outside_dns: Check) -> SelfTest {
        let Self { pod, build, cluster_dns } = self;
        SelfTest { pod, build, cluster_dns, outside_dns }
    }
}

pub(crate) struct ContainerTest<'a> {
    pub config: &'a AgentConfig,
    pub runtime: &'a SandboxRuntime,
    pub images: &'a ImageStore,
    /// `None` if the server has no pod network.
    pub networking: Option<&'a Networking>,
}

impl ContainerTest<'_> {
    /// Runs the containers. `cancelled` ends that early. Don't drop the future instead, because
    /// that would leave the sandbox.
    pub(crate) async fn run(&self, cancelled: impl Future<Output = ()>) -> ContainerResults {
        let had_spawner = self.runtime.has_spawner();
        let results = self.run_in_sandbox(cancelled).await;
        if !had_spawner {
            // A node without pods shouldn't spend memory on it.
            self.runtime.stop_spawner();
        }
        results.unwrap_or_else(|error| ContainerResults::without_pod(&error, &self.config.data_dir))
    }

    async fn run_in_sandbox(
        &self,
        cancelled: impl Future<Output = ()>,
    ) -> Result<ContainerResults, TestError> {
        let image = builtin::ensure(self.images, Path::new(OWN_BINARY)).await?;
        let sandbox = self.runtime.create_sandbox(self.sandbox_spec()).await?;

        let results = async {
            let lookup = self.connect(&sandbox).await?;
            tokio::select! {
                results = self.run_containers(&sandbox, &image.layers, lookup) => results,
                () = cancelled => Err(TestError::Cancelled),
            }
        };
        let results = results.await;

        if let Err(error) = sandbox.remove().await {
            // The runtime has recorded the leftover, and the agent retries.
            warn!(%error, "cannot remove the sandbox of the self-test");
        }
        if let Some(networking) = self.networking {
            networking.disconnect_self_test().await;
        }
        results
    }

    /// The sandbox that a pod without any settings gets.
    fn sandbox_spec(&self) -> SandboxSpec {
        let pod = Pod { spec: Some(PodSpec::default()), ..Pod::default() };
        SandboxSpec {
            id: SANDBOX.to_owned(),
            hostname: SANDBOX.to_owned(),
            sysctls: sysctls(&pod, Path::new("/proc/sys/net/ipv6").exists()),
            cgroup: ResourceLimits { pids: self.config.pod_pids_limit, ..Default::default() },
            ..SandboxSpec::default()
        }
    }

    /// Connects the sandbox, and returns the pod's DNS query. `None` without a free pod address.
    async fn connect(&self, sandbox: &Sandbox) -> Result<Option<Task>, TestError> {
        let Some(networking) = self.networking else { return Ok(None) };
        let name = format!("kubernetes.default.svc.{}", self.config.network.cluster_domain);
        match networking.connect_self_test(sandbox.netns_path()).await {
            Ok(server) => Ok(Some(Task::Lookup { server, name })),
            Err(PodNetworkError::NoRange | PodNetworkError::Address(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn run_containers(
        &self,
        sandbox: &Sandbox,
        layers: &[PathBuf],
        lookup: Option<Task>,
    ) -> Result<ContainerResults, TestError> {
        let with_mount_points = mount_points::add_below(&self.config.data_dir, &[], layers.into());
        let spec = self.container("pod", with_mount_points, lookup.as_ref().unwrap_or(&Task::Exit));
        let cluster_dns = match run_container(sandbox, spec).await {
            Ok(()) if lookup.is_some() => Check::ok("the node's DNS server answered the pod"),
            Ok(()) if self.networking.is_none() => Check::skipped("needs a node in a cluster"),
            Ok(()) => Check::skipped("the node has no free pod address"),
            Err(TestError::Exit { code: NO_ANSWER, output }) => self.lost_query(&output).await,
            Err(error) => return Err(error),
        };
        let build = match self.run_build_step(sandbox, layers).await {
            Ok(()) => self.check_build_network().await,
            Err(error) => Check::failed(format!("this server cannot run a build step: {error}")),
        };
        let pod = Check::ok("ran the built-in image as a non-root user");
        Ok(ContainerResults { pod, build, cluster_dns })
    }

    async fn lost_query(&self, error: &str) -> Check {
        let firewall = match self.networking {
            Some(networking) => networking.explain_lost_queries().await,
            None => None,
        };
        let advice = firewall.unwrap_or_else(|| {
            let bridge = &self.config.network.bridge;
            format!("check that the host's firewall accepts input from {bridge} on port 53")
        });
        Check::failed(format!("a test pod got no answer from the cluster DNS ({error}): {advice}"))
    }

    /// Runs a container with the settings of a `RUN` instruction, whose changes must end up in the
    /// directory that would become a layer.
    async fn run_build_step(&self, sandbox: &Sandbox, layers: &[PathBuf]) -> Result<(), TestError> {
        let layer = self.runtime.state_dir(SANDBOX).join("layer");
        std::fs::create_dir(&layer)
            .map_err(|source| TestError::File { path: layer.clone(), source })?;
        let layers = mount_points::add_below_docker(&self.config.data_dir, layers.into());
        let spec = ContainerSpec {
            writable_layer: Some(layer.clone()),
            volatile_layer: true,
            docker: Some(DockerOptions::default()),
            limits: ResourceLimits { memory_bytes: Some(BUILD_MEMORY_BYTES), ..Default::default() },
            oom_score_adj: 1000,
            ..self.container("build", layers, &Task::WriteFile)
        };
        run_container(sandbox, spec).await?;

        let path = layer.join("upper").join(BUILT_FILE);
        path.metadata().map(drop).map_err(|source| TestError::File { path, source })
    }

    async fn check_build_network(&self) -> Check {
        let network = match self.networking {
            Some(networking) => networking.build_network().await,
            None => BuildNetwork::Bridge,
        };
        match network {
            BuildNetwork::Bridge => Check::ok("ran a build step"),
            BuildNetwork::Pods => Check::ok(
                "ran a build step; builds use the pod network, because the firewall blocks their own",
            ),
            BuildNetwork::Blocked(why) => Check::failed(format!("builds cannot download: {why}")),
        }
    }

    fn container(&self, id: &str, layers: Vec<PathBuf>, task: &Task) -> ContainerSpec {
        // A user namespace may have fewer IDs.
        let user = NOBODY.min(pontoon_files::id_map::last_group());
        ContainerSpec {
            id: id.to_owned(),
            rootfs: Rootfs { layers },
            argv: task.arguments(),
            user: User::Ids { uid: user, gid: user, groups: Vec::new() },
            apparmor: self.config.apparmor,
            ..ContainerSpec::default()
        }
    }
}

/// Runs a container until it exits.
async fn run_container(sandbox: &Sandbox, spec: ContainerSpec) -> Result<(), TestError> {
    let running = async {
        let id = sandbox.create(spec).await?.id;
        let (_, mut clients) = sandbox.start_attached(&id, &[AttachStdin::No]).await?;
        let output = match clients.pop() {
            Some(Ok(streams)) => read_beginning(streams.stderr).await,
            _ => String::new(),
        };
        // The output ends a moment before the shim sees the exit.
        loop {
            let container = sandbox.list().await?.into_iter().find(|one| one.id == id);
            match container.and_then(|container| container.exit).map(|exit| exit.code) {
                Some(0) => return Ok(()),
                Some(code) => return Err(TestError::Exit { code, output: output.trim().into() }),
                None => tokio::time::sleep(EXIT_POLL_INTERVAL).await,
            }
        }
    };
    tokio::time::timeout(RUN_TIMEOUT, running).await.unwrap_or(Err(TestError::Timeout))
}

/// The end of a message, if the data directory's file system is a likely cause of a failure.
fn file_system_advice(data_dir: &Path) -> Option<String> {
    let found = data_dir.ancestors().find_map(|path| rustix::fs::statfs(path).ok())?;
    let is_type = |magic: u32| i128::from(magic) == i128::from(found.f_type);
    let (_, name) = UNSUITABLE_FILE_SYSTEMS.iter().find(|(magic, _)| is_type(*magic))?;
    Some(format!(
        ". {} is on {name}, which may not support the writable layers of containers; use \
         --data-dir to choose a directory on ext4, XFS or Btrfs",
        data_dir.display()
    ))
}
