//! Volumes whose node is down, or that were deleted while in use.

use serde_json::json;

use super::objects::{ago, bound_claim, lost_node, node, pod, using_claim, with};
use super::{Cluster, show};
use crate::Action;

#[test]
fn a_volume_on_a_dead_node_is_not_fine_for_the_users_of_its_namespace() {
    let cluster = Cluster::of(bound_claim("a").into_iter().chain([lost_node("a", 5)]));
    let in_shop = |action: &Action<'_>| action.namespace == "shop";

    let result = cluster.result(json!({"list": "volumes"}), &in_shop);
    assert_eq!(
        show(&result, &["state", "status", "cause"]),
        ["unknown | Unreachable | The data is on a node that is not responding"]
    );
}

#[test]
fn a_claim_that_was_deleted_while_in_use_is_a_problem_until_its_pod_stops() {
    let deleted = || json!({"metadata": {"deletionTimestamp": ago(20)}});
    let user = || with(using_claim(pod("web")), json!({"spec": {"nodeName": "a"}}));
    let [claim, volume] = bound_claim("a");
    let mut cluster = Cluster::of([with(claim, deleted()), volume, node("a"), user()]);

    let cause = "The volume was deleted while in use by web. It goes away when its pods stop, and \
                 no new pod can start with it";
    assert_eq!(cluster.show(json!({"list": "problems"}), &["cause"]), [cause]);

    cluster.put(with(user(), deleted()));
    cluster.settle();
    let shown = cluster.show(json!({"list": "volumes"}), &["state", "status"]);
    assert_eq!(shown, ["pending | Terminating"]);
}
