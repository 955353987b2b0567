//! A node that has joined: its stream of assignments, its heartbeats, and the life of its pods.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use parking_lot::Mutex;
use pontoon_assignments::compressed::decompress;
use pontoon_assignments::follow::AssignmentReceiver;
use pontoon_assignments::{AssignmentEvent, digests, dns};
use pontoon_backoff::{Backoff, Schedule};
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_cluster::rpc::lines::{ACCEPT_COMPRESSED, JsonLines, decode_line};
use pontoon_cluster::rpc::{RpcError, read_json, spread};
use pontoon_manager::usage;
use pontoon_metrics::usage::NodeUsage;
use pontoon_store::PROTOCOL;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Res;
use crate::pods::{AssignedPod, NodePods};
use crate::reports::Reporter;

/// How long pods take to start, and to stop.
const POD_TIME: Duration = Duration::from_secs(1);
/// Pods that are due within this time share a request.
const BATCH_TIME: Duration = Duration::from_millis(20);
/// These are the values of real nodes.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(3));
const REPORTS_PER_REQUEST: usize = 256;

/// A pod, and when it will have started or stopped.
type DuePod = (Instant, AssignedPod);

pub(crate) struct SimulatedNode {
    pub reporter: Reporter,
    pub client: ManagerClient,
    pub pods: Mutex<NodePods>,
    /// Is held while reports are sent: a real node sends one request at a time.
    pub sending: tokio::sync::Mutex<()>,
    /// The nodes and Services that all nodes hold, and need not receive again.
    pub shared: Arc<Mutex<AssignmentReceiver>>,
    /// Whether this node's stream keeps them current.
    pub updates_shared: bool,
}

impl SimulatedNode {
    /// Returns only if a manager has sent something unreadable.
    pub(crate) async fn run(&self) -> Res<()> {
        let (sender, due_pods) = mpsc::unbounded_channel();
        tokio::select! {
            result = self.follow_assignments(sender) => result,
            () = self.report_pods(due_pods) => Ok(()),
            () = self.send_heartbeats() => Ok(()),
        }
    }

    pub(crate) async fn report_status(&self) {
        self.send_reports(&[self.reporter.node_status()]).await;
    }

    async fn send_heartbeats(&self) {
        // As in a real cluster, the nodes do not report all at once.
        sleep(HEARTBEAT_INTERVAL * u32::from(self.reporter.address.octets()[3]) / 256).await;
        let usage = serde_json::to_vec(&NodeUsage::default()).expect("plain data becomes JSON");
        let usage = Bytes::from(usage);

        loop {
            self.report_status().await;
            self.post(usage::REPORT_PATH, usage.clone()).await.ok();
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn report_pods(&self, mut queue: mpsc::UnboundedReceiver<DuePod>) {
        let mut waiting: Vec<DuePod> = Vec::new();
        while !waiting.is_empty() || queue.recv_many(&mut waiting, 1).await > 0 {
            sleep_until(waiting[0].0 + BATCH_TIME).await;
            waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            let now = Instant::now();
            let due = waiting.partition_point(|(due_at, _)| *due_at <= now);

            let reports: Vec<String> =
                waiting[..due].iter().flat_map(|(_, pod)| self.reporter.pod_reports(pod)).collect();
            for request in reports.chunks(REPORTS_PER_REQUEST) {
                self.send_reports(request).await;
            }
            for (_, pod) in waiting.drain(..due) {
                self.pods.lock().confirm(&pod.metadata);
            }
        }
    }

    /// Sends reports until a manager accepts them.
    async fn send_reports(&self, reports: &[String]) {
        let _sending = self.sending.lock().await;
        let body = Bytes::from(format!("[{}]", reports.join(",")));

        let mut backoff = BACKOFF.start();
        while self.post("/v1/report", body.clone()).await.is_err() {
            self.pods.lock().status.failed_reports += 1;
            sleep(backoff.next_delay()).await;
        }
    }

    async fn post(&self, path: &str, body: Bytes) -> Result<(), RpcError> {
        read_json(self.client.send_checked(Method::POST, path, body).await?.into_body()).await
    }

    async fn follow_assignments(&self, due_pods: mpsc::UnboundedSender<DuePod>) -> Res<()> {
        let (mut backoff, mut has_list) = (BACKOFF.start(), false);
        loop {
            if let Ok(lines) = self.open_stream(has_list).await {
                let has_moved = tokio::select! {
                    result = self.read_stream(lines, &due_pods, &mut backoff) => result.map(|()| false)?,
                    () = spread::move_to_preferred(&self.client, || self.node_count()) => true,
                };

                let status = &mut self.pods.lock().status;
                has_list |= std::mem::take(&mut status.connected) > 0;
                if has_moved {
                    continue;
                }
                status.lost_streams += 1;
            }
            sleep(backoff.next_delay() + spread::reconnect_delay(self.node_count())).await;
        }
    }

    async fn read_stream(
        &self,
        mut lines: JsonLines,
        due_pods: &mpsc::UnboundedSender<DuePod>,
        backoff: &mut Backoff,
    ) -> Res<()> {
        while let Ok(Some(line)) = lines.next_line().await {
            backoff.reset();
            if self.updates_shared {
                self.update_shared(&line)?;
            }
            if let Some(pod) = self.pods.lock().apply(&line)? {
                due_pods.send((Instant::now() + POD_TIME, pod))?;
            }
        }
        Ok(())
    }

    fn node_count(&self) -> usize {
        self.shared.lock().assignments().borrow().nodes.len()
    }

    async fn open_stream(&self, has_list: bool) -> Result<JsonLines, RpcError> {
        if self.updates_shared {
            self.shared.lock().discard_incomplete_list();
        }
        let mut client = self.client.accepting(ACCEPT_COMPRESSED);
        if has_list {
            client = client.with_header(digests::HEADER, self.shared.lock().digests().to_header());
        }

        if let Some(digest) = self.pods.lock().dns_digest {
            client = client.with_header(dns::HEADER, digest.into());
        }

        let path = format!("/v1/assignments?protocol={PROTOCOL}");
        let response = client.send_checked(Method::GET, &path, Bytes::new()).await?;
        Ok(JsonLines::new(response.into_body()))
    }

    fn update_shared(&self, line: &[u8]) -> Res<()> {
        let events = match decode_line(line)? {
            Some(AssignmentEvent::Compressed(compressed)) => decompress(&compressed)?,
            event => Vec::from_iter(event),
        };

        let mut shared = self.shared.lock();
        for event in events {
            shared.apply(event);
        }
        Ok(())
    }
}
