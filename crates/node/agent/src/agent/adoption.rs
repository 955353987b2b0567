//! Takes over the pods that an earlier daemon has left running.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_network::{NetworkPod, all_host_ports};
use pontoon_agent_state::pod_spec::{PodId, is_docker_container, uses_host_network};
use pontoon_container::Sandbox;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::Agent;
use crate::local::key_of;
use crate::pod::plan::is_terminal;
use crate::pod::record::PodRecord;
use crate::pod::update::PodUpdate;
use crate::pod::worker::{
    LABEL_ADDRESS, LABEL_UID, PodHandle, PodWorker, RecoveredPod, has_no_network,
};
use crate::runtime::SandboxHandle;
use crate::shared::WorkerContext;

impl Agent {
    /// Adopts the pods whose sandboxes are running. A sandbox without a pod record is removed. The
    /// worker of a pod whose shim has not responded yet waits for it.
    pub(super) async fn adopt(
        &self,
        sandboxes: Vec<Sandbox>,
        shared: &Arc<WorkerContext>,
        shutdown: &CancellationToken,
    ) {
        let records = PodRecord::read_all(&self.inner.config.data_dir);
        let mut records: HashMap<String, (PodId, PodRecord)> =
            records.into_iter().map(|(id, record)| (id.uid.clone(), (id, record))).collect();
        for (uid, (_, record)) in &records {
            if let Some(address) = record.state.ip {
                self.inner.networking.remember(uid, address);
            }
        }
        let (mut adopted, mut unknown) = (Vec::new(), Vec::new());
        for sandbox in sandboxes {
            let uid = sandbox.labels().get(LABEL_UID).cloned().unwrap_or_default();
            let Some((id, mut record)) = records.remove(&uid) else {
                unknown.push(sandbox);
                continue;
            };
            let address = sandbox.labels().get(LABEL_ADDRESS).and_then(|ip| ip.parse().ok());
            if let Some(address) = address {
                // The record may be older than the sandbox, because it is written after the sandbox
                // is ready.
                record.state.ip = Some(address);
            }
            self.adopt_networks(&uid, address, &mut record, shared);
            let sandbox: Arc<dyn SandboxHandle> = Arc::new(sandbox);
            adopted.push((id, record, Some(sandbox)));
        }
        for uid in self.inner.runtime.silent() {
            // Without an address, the record is older than the sandbox.
            let is_current = |(_, record): &(PodId, PodRecord)| {
                let pod = &record.pod;
                record.state.ip.is_some() || uses_host_network(pod) || has_no_network(pod)
            };
            let Some((id, mut record)) = records.remove(&uid).filter(is_current) else {
                warn!(uid, "removing a sandbox that does not respond and has no current record");
                // If that fails, it is one of the leftovers.
                drop(self.inner.runtime.remove_silent(&uid).await);
                continue;
            };
            self.adopt_networks(&uid, record.state.ip, &mut record, shared);
            adopted.push((id, record, None));
        }
        for (id, record, sandbox) in adopted {
            let uid = id.uid.clone();
            if is_docker_container(&record.pod) {
                let (key, pod) = (key_of(&record.pod), record.pod.clone());
                self.inner.local.send_modify(|all| drop(all.insert(key, pod)));
            }
            let update = PodUpdate::assigned(&record.pod, &shared.assignments.borrow());
            let recovered = RecoveredPod { state: record.state, sandbox };
            let mut handle =
                PodWorker::spawn(id, update, Some(recovered), shared.clone(), shutdown.clone());
            handle.recorded = Some(record.pod);
            self.lock().insert(uid, handle);
        }
        for sandbox in unknown {
            warn!(sandbox = sandbox.id(), "removing a sandbox without a pod record");
            if let Err(error) = sandbox.remove().await {
                warn!(%error, "cannot remove a sandbox without a pod record");
            }
        }
        self.adopt_dead(records, shared, shutdown);
    }

    /// Takes over the records of the pods that have no sandbox any more, by their uids.
    fn adopt_dead(
        &self,
        records: HashMap<String, (PodId, PodRecord)>,
        shared: &Arc<WorkerContext>,
        shutdown: &CancellationToken,
    ) {
        // A dead sandbox that could not be removed completely may still use its pod's address.
        for uid in self.inner.runtime.leftovers().into_keys() {
            if let Some(address) = records.get(&uid).and_then(|(_, record)| record.state.ip) {
                self.inner.networking.adopt(&uid, address);
            }
        }

        let is_stopped = |PodRecord { pod, state }: &PodRecord| {
            !is_docker_container(pod) && !is_terminal(pod, state)
        };
        let stopped = records.values().filter(|(_, record)| is_stopped(record)).count();
        self.inner.stopped_pods.store(stopped, Ordering::Relaxed);

        // A run ends with its sandbox. The restart policy of its container may begin another.
        for (id, record) in records.into_values().filter(|(_, one)| is_docker_container(&one.pod)) {
            let (uid, update) = (id.uid.clone(), PodUpdate::unassigned(&record.pod));
            let recovered = Some(RecoveredPod { state: record.state, sandbox: None });
            let handle = PodWorker::spawn(id, update, recovered, shared.clone(), shutdown.clone());
            self.lock().insert(uid, handle);
        }
    }

    /// The pods whose sandboxes have outlived the last daemon, and whose workers have not told yet
    /// what runs there. Each has the status in its record.
    pub(crate) fn recovering_pods(&self) -> Vec<Arc<Pod>> {
        self.lock().values().filter_map(PodHandle::recovering).collect()
    }

    /// Says how many pods have ended with the machine, while no manager has sent the assignments.
    pub fn stopped_pods_warning(&self) -> Option<String> {
        let pods = match self.inner.stopped_pods.load(Ordering::Relaxed) {
            0 => return None,
            1 => "1 pod of this node stays".to_owned(),
            count => format!("{count} pods of this node stay"),
        };
        Some(format!(
            "{pods} stopped until the node reaches managers with a quorum, because only they have \
             the pods' Secrets and know what runs elsewhere by now"
        ))
    }

    /// Reserves the address of a recovered pod, and announces its networks and host ports: before
    /// any worker writes the restrictions, and before the reconciler compares the networks with the
    /// kernel. The pod's own worker may wait for its shim or its volumes for minutes.
    fn adopt_networks(
        &self,
        uid: &str,
        address: Option<Ipv4Addr>,
        record: &mut PodRecord,
        shared: &WorkerContext,
    ) {
        if let Some(address) = address {
            self.inner.networking.adopt(uid, address);
            shared.set_ports(uid, all_host_ports(&record.pod, &record.state.added_ports, address));
        }
        let pod = NetworkPod::of(&record.pod, address, &mut record.state.interfaces);
        shared.networks.join(uid, pod);
    }
}
