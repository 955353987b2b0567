//! The dependencies that all pod workers share: container runtime, images, pod network, report
//! queue and clock.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_network::{
    PodMembership, PodNetwork, PodPort, PodPorts, RehearsalState, resolv_conf,
};
use pontoon_agent_state::pod_spec::is_docker_container;
use pontoon_agent_state::{Assignments, Report, ReportQueue};
use pontoon_devices::DeviceManager;
use pontoon_logs::LogArchive;
use pontoon_mounts::VolumeManager;
use pontoon_standby::Members;
use tokio::sync::watch;

use crate::config::AgentConfig;
use crate::container::PodContext;
use crate::images::ImageManager;
use crate::kubelet_files::KubeletFiles;
use crate::pod::admission::ledger::Ledger;
use crate::pod::state::PodState;
use crate::pod::worker::WaitingClients;
use crate::probe::counts::ProbeCounts;
use crate::runtime::{ContainerRuntime, SandboxHandle};

/// A container that runs, and its id in the sandbox.
pub(crate) type RunningContainer = (Arc<dyn SandboxHandle>, String);
/// Finds a running container of the node by its full ID in Docker.
pub(crate) type FindContainer = Box<dyn Fn(&str) -> Option<RunningContainer> + Send + Sync>;

/// The shared dependencies of the pod workers.
pub(crate) struct WorkerContext {
    pub config: AgentConfig,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub images: Arc<dyn ImageManager>,
    pub pod_network: Arc<dyn PodNetwork>,
    /// The additional networks of pods.
    pub networks: Arc<dyn PodMembership>,
    pub rehearsal: watch::Receiver<RehearsalState>,
    pub volumes: VolumeManager,
    /// The database servers that have a standby, or are one.
    pub members: Arc<Members>,
    pub devices: DeviceManager,
    pub log_archive: LogArchive,
    pub kubelet_files: Arc<KubeletFiles>,
    pub report_queue: Arc<ReportQueue>,
    pub assignments: watch::Receiver<Arc<Assignments>>,
    /// Workers publish their pods' host ports here, for the service table.
    pub pod_ports: watch::Sender<PodPorts>,
    /// What the pods hold of the node, for the admission of new ones.
    pub ledger: watch::Sender<Ledger>,
    pub probe_counts: ProbeCounts,
    /// The clients of `docker run`.
    pub waiting_clients: Arc<WaitingClients>,
    /// For the containers of `docker run` that share the processes of another one.
    pub find_container: FindContainer,
    pub clock: Box<dyn Fn() -> Timestamp + Send + Sync>,
    /// The node's capacity in millicores and bytes.
    pub node_cpu_millis: i64,
    pub node_memory_bytes: i64,
    /// The node's address as text.
    pub host_ip: String,
}

impl WorkerContext {
    pub(crate) fn now(&self) -> Timestamp {
        (self.clock)()
    }

    /// Sends a report to the managers. They know a local pod only by its mirror, so its reports
    /// stay on the node.
    pub(crate) fn report(&self, pod: &Pod, report: Report) {
        match is_docker_container(pod) {
            true => self.report_queue.tell(&report),
            false => self.report_queue.put(report),
        }
    }

    /// Publishes the host ports of a pod; none withdraws them.
    pub(crate) fn set_ports(&self, uid: &str, ports: Vec<PodPort>) {
        self.pod_ports.send_if_modified(|all| {
            if ports.is_empty() {
                all.remove(uid).is_some()
            } else {
                all.insert(uid.to_owned(), ports.clone()).as_ref() != Some(&ports)
            }
        });
    }

    /// What the environment, volumes and downward API of `pod` can refer to.
    pub(crate) fn context<'a>(
        &'a self,
        pod: &'a Pod,
        state: &PodState,
        assignments: &'a Assignments,
    ) -> PodContext<'a> {
        PodContext {
            pod,
            pod_ip: state.ip,
            ipv6: state.ipv6,
            node_name: &self.config.node_name,
            host_ip: &self.host_ip,
            node_cpu_millis: self.node_cpu_millis,
            node_memory_bytes: self.node_memory_bytes,
            assignments,
        }
    }

    /// The text of the node's resolver configuration; empty if it has none.
    pub(crate) fn resolv_conf(&self) -> String {
        resolv_conf::read(&self.config.network)
    }
}
