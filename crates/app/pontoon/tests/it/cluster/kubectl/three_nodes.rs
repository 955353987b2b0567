//! kubectl with three managers, which get its commands in turn, after a change of the leader: users
//! and their permissions, service accounts and their tokens, the ways to apply manifests,
//! connections into pods, StatefulSets and their revisions, Jobs, and the policies by which pods
//! come and go.

mod accounts;
mod applying;
mod connections;
mod jobs;
mod policy;
mod services;
mod users;
mod workloads;

use super::Kubectl;
use crate::cluster::failure::{leader_seen_by, other_names, wait_for_leader};
use crate::harness::scenario;
use crate::world::wait_until;

/// Stops the leader's daemon until another manager leads. All pods keep running. Needs the pod
/// `web` in the namespace `shop`.
fn change_leader(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let former = wait_for_leader(world, "a");
    let [remaining, _] = other_names(&former);
    world.keep_daemon_down(&former);
    wait_until("another manager leads", || {
        leader_seen_by(world, remaining).filter(|leader| *leader != former)
    });
    world.let_daemon_restart(&former);
    wait_until("all managers find the pod again", || {
        let logs = ["logs", "web", "--namespace", "shop"];
        kubectl.servers.iter().all(|at| world.kubectl(at, &logs).ok).then_some(())
    });
    world.wait_for_nodes(remaining, 3);
}

scenario!(new_leader: set_up => [
    users::a_user_is_listed_with_her_role,
    users::a_viewer_only_reads,
    users::an_administrator_reviews_permissions,
    users::reconcile_extends_a_role,
    users::a_removed_user_loses_access,
    applying::field_managers_conflict,
    applying::client_and_server_take_turns,
    applying::a_kustomization_is_applied,
    applying::prune_deletes_what_is_left_out,
    connections::ports_are_forwarded,
    connections::kubectl_proxies_to_a_pod,
    connections::an_attached_client_sends_input,
    connections::an_image_is_a_read_only_volume,
    connections::a_debug_container_joins_a_pod,
    services::terminating_endpoints_serve_under_each_traffic_policy,
    services::a_manifest_of_coredns_takes_kube_dns_over,
    workloads::stateful_pods_have_names,
    workloads::a_new_config_replaces_pods (after workloads::stateful_pods_have_names),
    workloads::a_stateful_set_has_revisions (after workloads::a_new_config_replaces_pods),
    workloads::a_replication_controller_scales,
    workloads::other_kinds_are_stored,
    jobs::indexed_jobs_complete,
    jobs::failed_jobs_have_reasons,
    jobs::jobs_are_suspended_and_expire,
    jobs::a_cron_job_runs,
    policy::a_pod_is_resized_in_place,
    policy::an_important_pod_preempts_another,
    policy::a_budget_holds_up_a_drain,
    policy::a_quota_limits_pods,
    applying::diff_shows_changes,
    accounts::a_token_has_the_permissions_of_its_account,
]);

fn set_up() -> Option<Kubectl> {
    let world = Kubectl::with_box_image(&["a", "b", "c"])?.world;
    let kubectl = Kubectl::with_servers(world, &["a", "b", "c"]);
    jobs::start(&kubectl);
    users::add(&kubectl);
    change_leader(&kubectl);
    connections::start(&kubectl);
    Some(kubectl)
}
