//! Creates and removes a pod's sandbox, with its volumes, address and files in `/etc`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use pontoon_agent_network::{PodNetworkError, PodPort, PortConflict};
use pontoon_agent_state::pod_spec::{
    PodId, docker_settings, hostname, is_docker_container, spec, uses_host_network,
};
use pontoon_agent_state::{Assignments, EventCause, lease_file};
use pontoon_container::SandboxSpec;
use pontoon_model::docker::docker_name;
use pontoon_model::volumes::{self, BoundClaim};
use pontoon_mounts::{Cause, VolumeError};
use pontoon_network::Netns;
use thiserror::Error;
use tracing::info;

use super::added_ports::{add_ports, check_ipv6_ports, host_ports};
use super::hostname::EtcFiles;
use super::networks::shared_namespace;
use super::{PodEventType, PodWorker};
use crate::container::{ConfigError, limits};
use crate::kept::ContainerDirectory;
use crate::pod::plan::is_terminal;
use crate::pod::state::{PodIpv6, SANDBOX_BACKOFF, SandboxState, after};
use crate::pod::sysctls::sysctls;
use crate::shared::WorkerContext;
use crate::start_failure;

// The labels of a sandbox, by which the next daemon identifies its pod.
pub(crate) const LABEL_UID: &str = "pontoon.io/pod-uid";
pub(crate) const LABEL_NAMESPACE: &str = "pontoon.io/pod-namespace";
pub(crate) const LABEL_NAME: &str = "pontoon.io/pod-name";
pub(crate) const LABEL_ADDRESS: &str = "pontoon.io/pod-address";

/// Why a sandbox could not be created.
#[derive(Debug, Error)]
pub(super) enum SandboxError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot connect the pod: {0}")]
    Network(#[from] PodNetworkError),
    #[error("{0}")]
    Runtime(#[from] pontoon_container::ContainerError),
    #[error("cannot write the pod's files: {0}")]
    File(#[from] std::io::Error),
    #[error("MountVolume.SetUp failed: {0}")]
    Mount(std::io::Error),
    #[error("{0}")]
    Rehearsal(String),
}

impl SandboxError {
    /// Whether nothing has failed, and a volume's driver only needs more time.
    pub(super) fn is_pending(&self) -> bool {
        matches!(self, Self::Volume(VolumeError { cause: Cause::Pending, .. }))
    }

    /// What the user has to change, unless the next attempt can succeed without that.
    fn rejection(&self) -> Option<String> {
        match self {
            Self::Config(source) => source.is_final().then(|| source.to_string()),
            Self::Volume(VolumeError { cause: Cause::Rejected(reason), .. }) => {
                Some(reason.clone())
            }
            _ => None,
        }
    }
}

impl PodWorker {
    /// Creates the sandbox. After a failure, the next attempt is delayed.
    pub(super) async fn prepare_sandbox(&mut self) {
        self.state.start_time.get_or_insert_with(|| self.shared.now());
        if self.pulls.pull_volume_images(&self.pod, &self.state) {
            // The end of a pull shortens the pause.
            let retry_at = after(self.shared.now(), SANDBOX_BACKOFF.first());
            self.state.sandbox = SandboxState::Failed { retry_at };
            return;
        }
        match self.try_prepare().await {
            Ok(()) => {
                self.state.sandbox = SandboxState::Ready;
                self.publish_ports();
            }
            Err(error) => self.sandbox_failed(error).await,
        }
    }

    /// Removes a sandbox that cannot be used. The next attempt is delayed.
    pub(super) async fn sandbox_failed(&mut self, error: SandboxError) {
        let reason = match &error {
            SandboxError::Volume(_) | SandboxError::Mount(_) => "FailedMount",
            _ => "FailedCreatePodSandBox",
        };
        let message = match reason {
            "FailedMount" => error.to_string(),
            _ => format!("Failed to create pod sandbox: {error}"),
        };
        let cause = match &error {
            SandboxError::Network(error) => start_failure::of_network(error),
            _ => None,
        };
        let cause = cause.map(EventCause::StartFailed);
        if !error.is_pending() {
            self.recorder.record(&self.pod, None, (PodEventType::Warning, reason), message, cause);
        }
        self.drop_sandbox().await;
        let next_attempt = self.state.delay_sandbox(self.shared.now());
        let rejection = error.rejection().filter(|_| docker_settings(&self.pod).is_some());
        let next_run = rejection.and_then(|message| self.reject_run(message));
        let retry_at = next_run.unwrap_or(next_attempt);
        self.state.sandbox = SandboxState::Failed { retry_at };
    }

    /// Makes one attempt: address, volumes, files, sandbox, mounts, networks. When this returns,
    /// the sandbox may not be connected to the pod network yet.
    async fn try_prepare(&mut self) -> Result<(), SandboxError> {
        let has_address = !uses_host_network(&self.pod) && !has_no_network(&self.pod);
        self.state.ip = match has_address {
            true => Some(self.networks.register().allocate_address()?),
            false => None,
        };
        self.state.ipv6 = PodIpv6::new(self.shared.pod_network.ipv6(), self.state.ip);
        self.state.holds_address = has_address;
        self.state.added_ports.clear();
        let ports = host_ports(&self.pod, &self.state);
        check_services(&self.shared, &self.pod, &ports)?;
        self.shared.pod_network.check_ports(&ports).await?;
        let _reserved = add_ports(&self.shared, &self.pod, &mut self.state)?;
        if !self.state.added_ports.is_empty() {
            // The next daemon finds them nowhere else.
            self.save_record();
        }
        check_ipv6_ports(&self.pod, &self.state).await?;
        self.networks.register().announce(&self.pod, &mut self.state);
        self.set_volumes_aside().await?;
        let volumes = self.set_up_volumes().await?;
        self.volumes.own_claims(&volumes).await?;
        self.etc_files().write_all()?;
        // Stays open until the shim has joined it.
        let shared = shared_namespace(&self.shared, &self.pod)?;
        let netns = shared.as_deref().map(Netns::path_for_others);
        let spec = sandbox_spec(&self.shared, &self.pod, &self.id, self.state.ip, netns)?;
        let sandbox = self.shared.runtime.create_sandbox(spec).await?;
        // Set before the next steps, so that the sandbox is removed if one of them fails.
        self.sandbox = Some(sandbox.clone());
        if let Some(ip) = self.state.ip {
            self.networks.attach(&*sandbox, ip).await;
        }
        self.mount_volumes(&volumes, sandbox.pid()).await?;
        if self.networks.has_networks() {
            self.networks.wait_until_attached().await?;
        }
        self.networks.connect(&*sandbox).await?;
        Ok(())
    }

    pub(super) fn etc_files(&self) -> EtcFiles<'_> {
        let Self { shared, pod, state, dirs, .. } = self;
        EtcFiles { shared, pod, state, dirs, addresses: self.networks.addresses_in_hosts(state) }
    }

    /// Publishes the pod's host ports, or withdraws them if it has no sandbox.
    pub(super) fn publish_ports(&self) {
        let Some(registration) = &self.networks.registration else { return };
        let is_ready = self.state.sandbox == SandboxState::Ready && self.sandbox.is_some();
        let ports = if is_ready { host_ports(&self.pod, &self.state) } else { Vec::new() };
        registration.publish_ports(ports);
    }

    /// Removes the sandbox of a pod that has ended. Retries until that succeeds.
    pub(super) async fn tear_down(&mut self) {
        self.tasks.clear();
        self.pulls.abort();
        self.hand_over_volumes().await;
        // Its address is released below.
        drop(self.networks.wait_until_attached().await);
        if let Some(sandbox) = self.sandbox.clone() {
            let mut failures = 0;
            while let Err(error) = sandbox.remove().await {
                self.report_failed_removal(&error, &mut failures).await;
            }
            self.sandbox = None;
            info!("sandbox removed");
        }
        // An earlier sandbox that could not be removed completely may still use the address.
        self.remove_leftovers().await;
        self.disconnect().await;
        self.volumes.forget();
        self.tokens.clear();
        self.state.sandbox = SandboxState::Absent;
        if is_terminal(&self.pod, &self.state) {
            // The pod's object may exist for a long time.
            self.volumes.remove_volumes(&self.resolve_volumes(&self.pod)).await;
            self.remove_kept_files().await;
        }
    }

    /// Disconnects the pod and releases its address. No process may use the address any more.
    pub(super) async fn disconnect(&mut self) {
        self.state.holds_address = false;
        self.networks.release().await;
    }

    /// Removes the remains of an earlier sandbox of this pod. Retries until the removal succeeds.
    pub(super) async fn remove_leftovers(&mut self) {
        let (runtime, uid) = (self.shared.runtime.clone(), self.id.uid.clone());
        let mut failures = 0;
        while let Err(error) = runtime.remove_leftover(&uid).await {
            self.report_failed_removal(&error, &mut failures).await;
        }
    }

    /// Records an event for a failed removal, and waits before the next attempt.
    async fn report_failed_removal(
        &mut self,
        error: &pontoon_container::ContainerError,
        failures: &mut u32,
    ) {
        let pause = SANDBOX_BACKOFF.delay(*failures);
        *failures = failures.saturating_add(1);
        let message = format!("error killing pod: {error}");
        self.recorder.warn(&self.pod, None, "FailedKillPod", message);
        tokio::time::sleep(pause).await;
    }
}

fn sandbox_spec(
    shared: &WorkerContext,
    pod: &Pod,
    id: &PodId,
    ip: Option<Ipv4Addr>,
    shared_network: Option<PathBuf>,
) -> Result<SandboxSpec, ConfigError> {
    let spec = spec(pod);
    let host_network = uses_host_network(pod);
    let mut labels = BTreeMap::from([
        (LABEL_UID.to_owned(), id.uid.clone()),
        (LABEL_NAMESPACE.to_owned(), id.namespace.clone()),
        (LABEL_NAME.to_owned(), id.name.clone()),
    ]);
    if let Some(ip) = ip {
        labels.insert(LABEL_ADDRESS.to_owned(), ip.to_string());
    }
    let ipv6 = Path::new("/proc/sys/net/ipv6").exists();
    let mut sysctls = sysctls(pod, ipv6);
    // The defaults must not replace what the owner of the namespace has set.
    sysctls.retain(|name, _| {
        shared_network.is_none() || !name.starts_with("net.") || is_set(spec, name)
    });
    let kept = ContainerDirectory::of_pod(&shared.config.data_dir, pod);
    Ok(SandboxSpec {
        id: id.uid.clone(),
        // Without a hostname, the sandbox has the node's hostname.
        hostname: if host_network { String::new() } else { hostname(pod) },
        host_network,
        host_pid: spec.host_pid.unwrap_or(false),
        host_ipc: spec.host_ipc.unwrap_or(false),
        shared_network,
        sysctls,
        labels,
        cgroup: limits::pod_limits(pod, shared.config.pod_pids_limit)?,
        lease: has_lease(shared, pod).then(|| lease_file(&shared.config.run_dir)),
        cgroup_parent: kept.and_then(|kept| kept.cgroup_parent()).unwrap_or_default(),
    })
}

/// Fails if a container of `docker run` wants a port that a Service has on all nodes: it would
/// get the clients of that Service on this node.
fn check_services(
    shared: &WorkerContext,
    pod: &Pod,
    ports: &[PodPort],
) -> Result<(), PodNetworkError> {
    if !is_docker_container(pod) {
        return Ok(());
    }
    let assignments = shared.assignments.borrow();
    let taken = ports.iter().find_map(|port| {
        let service = assignments.service_at(port.protocol, port.host_port)?;
        let meta = &service.metadata;
        let name = meta.name.as_deref().unwrap_or_default();
        let name = docker_name(name, meta.annotations.as_ref());
        let holder = format!("the service {name}");
        Some(PortConflict { port: port.host_port, protocol: port.protocol, address: None, holder })
    });
    taken.map_or(Ok(()), |taken| Err(PodNetworkError::PortInUse(taken)))
}

/// Whether the pod must not run on two nodes at the same time.
pub(super) fn runs_once(shared: &WorkerContext, pod: &Pod) -> bool {
    let assignments = shared.assignments.borrow();
    volumes::runs_once(pod, |claim| bound_claim(pod, &assignments, claim))
}

/// Whether the pod must stop when the node's lease ends.
pub(super) fn has_lease(shared: &WorkerContext, pod: &Pod) -> bool {
    let assignments = shared.assignments.borrow();
    volumes::has_lease(pod, |claim| bound_claim(pod, &assignments, claim))
}

/// A claim of the pod with its volume.
fn bound_claim<'a>(pod: &Pod, assignments: &'a Assignments, claim: &str) -> Option<BoundClaim<'a>> {
    let claim = assignments.claims.get(&(pod.metadata.namespace.clone()?, claim.to_owned()))?;
    let volume = (String::new(), volumes::volume_name(claim)?.to_owned());
    Some((&**claim, &**assignments.volumes.get(&volume)?))
}

/// Whether the pod is in no network at all, as with `docker run --network none`.
pub(crate) fn has_no_network(pod: &Pod) -> bool {
    docker_settings(pod).is_some_and(|settings| settings.no_network)
}

/// Whether the pod's spec sets this sysctl.
fn is_set(spec: &PodSpec, sysctl: &str) -> bool {
    let mut all = spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten());
    all.any(|one| one.name == sysctl)
}
