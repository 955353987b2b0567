//! Sums what the nodes know of the requests for a host.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use pontoon_cluster::records::NodeRecord;
use pontoon_controllers::ingress::serving_nodes;
use pontoon_http::percent::encode;
use pontoon_metrics::hosts::{HOSTS_MAX, HostSteps, HostSum};
use pontoon_metrics::usage::History;

use super::ClusterUsage;

/// The most nodes that are asked for one history.
const NODES_MAX: usize = 256;

impl ClusterUsage {
    /// The history of a host over the nodes that serve Ingresses, and respond in time.
    pub(super) async fn host_history(&self, host: &str) -> Result<History, String> {
        let serving = self.serving_nodes();
        if serving.len() > NODES_MAX {
            return Err(format!(
                "{} nodes serve Ingresses, and a history is summed over at most {NODES_MAX}; \
                 choose fewer by their label, or use Prometheus",
                serving.len()
            ));
        }
        let (records, path) =
            (self.records.borrow().clone(), format!("/usage/hosts/{}", encode(host)));
        let mut requests = FuturesUnordered::new();
        for node in records.iter().filter(|node| serving.contains(&node.name)) {
            requests.push(self.host_steps(node, &path));
        }

        let mut sum = HostSum::new(Timestamp::now().as_second());
        let (asked, mut responses) = (requests.len(), 0);
        while let Some(response) = requests.next().await {
            let Some(steps) = response else { continue };
            if steps.is_left_out {
                return Err(format!(
                    "a node keeps the history of {HOSTS_MAX} other hosts already; use Prometheus"
                ));
            }
            sum.add(&steps);
            responses += 1;
        }

        let none = || "no node that serves Ingresses has responded; see `pontoon ingress ls`";
        let history = || History { is_partial: responses < asked, ..sum.history() };
        (responses > 0).then(history).ok_or_else(|| none().to_owned())
    }

    fn serving_nodes(&self) -> Vec<String> {
        let cache = self.view.read();
        serving_nodes(&cache).filter_map(|node| node.metadata.name.clone()).collect()
    }

    async fn host_steps(&self, node: &NodeRecord, path: &str) -> Option<HostSteps> {
        let _permit = self.pods.permits.acquire().await;
        self.get(node, path).await.ok()
    }
}
