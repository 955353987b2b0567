//! How a node's view of its paths gets to others: in its Node object, and on request.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use crate::names::{ANNOTATION_OWN_LABELS, ANNOTATION_PATH_OFFER, ANNOTATION_PATH_REPORT};
use crate::node_state::NodeExt;
use crate::paths::{PathReport, PathState, PathStatus, PathStatuses};

/// The end of [`ANNOTATION_OWN_LABELS`] while a node's offer and report are current.
///
/// A manager before 0.5.0 leaves those two as they are, also after its own rollback, when nothing
/// answers probes. But it rewrites that list, and so removes the mark, which is not a valid label.
pub const CURRENT_MARK: &str = ",+paths";
/// How many paths a node shows in its metrics, and to managers.
pub const SHOWN_PATHS_MAX: usize = 32;

/// The text of the offer in a whole Node object, unless it is outdated.
#[must_use]
pub fn current_offer(node: &Node) -> Option<&String> {
    current(node, ANNOTATION_PATH_OFFER)
}

/// The report in a whole Node object, unless it is outdated or the node is not ready.
#[must_use]
pub fn current_report(node: &Node) -> Option<PathReport> {
    current(node, ANNOTATION_PATH_REPORT).filter(|_| node.is_ready())?;
    PathReport::of(node)
}

fn current<'n>(node: &'n Node, name: &str) -> Option<&'n String> {
    let annotations = node.metadata.annotations.as_ref()?;
    let is_current = annotations.get(ANNOTATION_OWN_LABELS)?.ends_with(CURRENT_MARK);
    annotations.get(name).filter(|_| is_current)
}

/// How a node answers the question about its paths.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodePaths {
    /// The worst, up to [`SHOWN_PATHS_MAX`].
    pub paths: PathStatuses,
    /// The number of all its paths.
    pub total: usize,
    pub report: Option<PathReport>,
}

impl NodePaths {
    #[must_use]
    pub fn new(statuses: PathStatuses, report: Option<PathReport>) -> Self {
        let total = statuses.len();
        let mut paths = Vec::from_iter(statuses);
        paths.sort_by_key(|(_, status)| rank(status));
        Self { paths: paths.into_iter().take(SHOWN_PATHS_MAX).collect(), total, report }
    }
}

/// The path that needs the most attention has the lowest rank.
#[must_use]
pub fn rank(status: &PathStatus) -> u8 {
    match status.state {
        PathState::Down => 0,
        PathState::Up if status.is_narrow || status.relay.is_some() => 1,
        PathState::Up => 2,
        PathState::Unmeasured => 3,
    }
}

/// The answers of several nodes, by their names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PathSurvey {
    pub answers: BTreeMap<String, NodePaths>,
    /// Why the other nodes that were asked have not answered.
    pub errors: BTreeMap<String, String>,
    /// Why no other node could be asked.
    pub failure: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_bad_path_is_shown_however_many_work() {
        let statuses = (100..200).map(|number| {
            let state = if number == 199 { "down" } else { "up" };
            let status = json!({"state": state, "route": "vxlan", "isNarrow": false});
            (number.to_string(), serde_json::from_value(status).unwrap())
        });

        let shown = NodePaths::new(statuses.collect(), None);
        assert_eq!((shown.paths.len(), shown.total), (SHOWN_PATHS_MAX, 100));
        assert!(shown.paths.contains_key("199"));
    }
}
