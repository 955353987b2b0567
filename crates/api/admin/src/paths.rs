//! The paths between nodes, for `pontoon doctor` and `pontoon status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::Method;
use pontoon_cluster::quorum::is_alive;
use pontoon_diagnosis::paths::fold;
use pontoon_index::problem::{Problem, Subject};
use pontoon_manager::path_survey::{PathSurveyor, SURVEY_PATH};
use pontoon_model::node_paths::{NodePaths, PathSurvey};
use pontoon_model::paths::PathReport;

use crate::member::Member;

const TIMEOUT: Duration = Duration::from_secs(8);

/// This node's paths, and those that a manager gets from the others.
pub(crate) async fn survey(member: &Member) -> PathSurvey {
    let mut survey = ask_manager(member)
        .await
        .unwrap_or_else(|why| PathSurvey { failure: Some(why), ..PathSurvey::default() });

    let own = NodePaths::new(member.running.paths(), member.running.path_report());
    survey.errors.remove(&member.membership.node);
    survey.answers.insert(member.membership.node.clone(), own);
    forget_silent_peers(member, survey.answers.values_mut().flat_map(|answer| &mut answer.report));
    survey
}

async fn ask_manager(member: &Member) -> Result<PathSurvey, String> {
    if let Ok(manager) = member.manager() {
        return Ok(PathSurveyor::new(manager.view.clone(), manager.dialer.clone()).survey().await);
    }

    let request = member.context.client.call(Method::GET, SURVEY_PATH, &());
    match tokio::time::timeout(TIMEOUT, request).await {
        Ok(answer) => answer.map_err(|error| error.message),
        Err(_) => Err("no manager answers".to_owned()),
    }
}

/// Without a leader, nobody records that a node is lost. Its silence does not mean a closed port.
fn forget_silent_peers<'r>(member: &Member, reports: impl Iterator<Item = &'r mut PathReport>) {
    let members = member.context.gossip.members().borrow().clone();
    let alive =
        BTreeSet::from_iter(members.iter().filter(|node| is_alive(node)).map(|node| &node.name));
    for report in reports {
        report.paths.retain(|peer, path| alive.contains(peer) || path.hears_peer == Some(true));
    }
}

/// Adds what this node's own report shows, unless the cluster's problems have it from both ends.
pub(crate) fn add_own_problems(member: &Member, problems: &mut Vec<Problem>) {
    let node = &member.membership.node;
    let is_current = member.manager().is_ok_and(|manager| manager.with_quorum().is_ok());
    if is_current || problems.iter().any(|problem| problem.nodes.contains(node)) {
        return;
    }

    let mut reports =
        BTreeMap::from_iter(member.running.path_report().map(|own| (node.clone(), own)));
    forget_silent_peers(member, reports.values_mut());
    let own = fold(&reports, |_| true).into_iter();
    problems.extend(
        own.map(|found| {
            Problem::of(Subject::node_or_cluster(found.node.as_deref()), &found.finding)
        }),
    );
}
