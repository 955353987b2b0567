//! Asks nodes how their paths are now. Round trips and MTUs are in no object.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use pontoon_cache::Cache;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_model::names::ANNOTATION_PATH_REPORT;
use pontoon_model::node_paths::{NodePaths, PathSurvey};
use pontoon_model::node_state::NodeExt;
use pontoon_model::paths::REPORTED_PATHS_MAX;
use pontoon_model::resource::NODES;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::view::View;

/// The path of a node's own answer on the node API, and that of the survey on the manager port.
pub const NODE_PATH: &str = "/paths";
pub const SURVEY_PATH: &str = "/v1/paths";

const NODES_MAX: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long all callers share a survey. Any node can ask for it.
const LIFETIME: Duration = Duration::from_secs(1);

pub struct PathSurveyor {
    view: Arc<View>,
    dialer: NodeDialer,
    last: Mutex<Option<(Instant, PathSurvey)>>,
}

impl PathSurveyor {
    #[must_use]
    pub fn new(view: Arc<View>, dialer: NodeDialer) -> Self {
        Self { view, dialer, last: Mutex::default() }
    }

    /// Needs no quorum.
    pub async fn survey(&self) -> PathSurvey {
        let mut last = self.last.lock().await;
        if let Some((_, recent)) = last.as_ref().filter(|(at, _)| at.elapsed() < LIFETIME) {
            return recent.clone();
        }

        let nodes = choose(&self.view.read());
        let answers = join_all(nodes.iter().map(|node| ask(&self.dialer, node))).await;
        let mut survey = PathSurvey::default();
        for (node, answer) in nodes.into_iter().zip(answers) {
            match answer {
                Ok(paths) => drop(survey.answers.insert(node, paths)),
                Err(error) => drop(survey.errors.insert(node, error)),
            }
        }

        *last = Some((Instant::now(), survey.clone()));
        survey
    }
}

/// The paths of one node.
///
/// # Errors
/// Why the node has not answered.
pub async fn ask(dialer: &NodeDialer, node: &str) -> Result<NodePaths, String> {
    match dialer.get::<NodePaths>(node, NODE_PATH, TIMEOUT).await {
        Ok(NodePaths { paths, total, report }) => {
            let report = report.filter(|report| report.paths.len() <= REPORTED_PATHS_MAX);
            Ok(NodePaths { total, ..NodePaths::new(paths, report) })
        }
        Err(error) => Err(error.message),
    }
}

/// The nodes to ask: first those that report bad paths.
fn choose(cache: &Cache) -> Vec<String> {
    let mut nodes = Vec::from_iter(cache.entries(NODES, None).map(|(_, entry)| entry));
    nodes.retain(|entry| entry.get::<Node>().is_some_and(|node| !node.is_recorded_down()));
    nodes.sort_by_key(|entry| !entry.meta().annotations.contains_key(ANNOTATION_PATH_REPORT));
    nodes.iter().take(NODES_MAX).map(|entry| entry.meta().name.clone()).collect()
}
