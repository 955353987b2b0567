//! Applications with state on three managers, which lose power or the network: a blog whose
//! database has a volume and a backup every night, a queue with workers, and StatefulSets. The
//! stand-in for databases and queues is `hello store`.

mod blog;
mod by_hand;
mod queue;
mod replicated;
mod sets;

use super::Kubectl;
use crate::harness::scenario;
use crate::world::wait_until;

/// The manager that gets all commands, and never fails.
const SERVER: &str = "c";

scenario!(three_managers: set_up => [
    blog::a_volume_survives_a_restart_and_grows,
    blog::a_volume_is_backed_up_moved_and_restored,
    blog::a_volume_without_backups_gets_a_daily_snapshot,
    blog::copies_are_scheduled (after blog::a_volume_is_backed_up_moved_and_restored),
    queue::workers_do_each_task_once,
    by_hand::volumes_are_bound_and_retained,
    replicated::a_claim_says_what_the_nodes_lack,
    sets::an_ordinal_keeps_its_data,
    blog::a_scheduled_copy_is_made (after blog::copies_are_scheduled),
    a_power_loss_keeps_copied_data (after blog::a_scheduled_copy_is_made),
    a_partition_starts_no_ordinal_twice,
    blog::a_cron_job_saves_the_posts,
    blog::a_claim_outlives_its_pods,
    sets::claims_are_deleted_with_their_set (after blog::a_claim_outlives_its_pods),
    nothing_stays_terminating (after sets::claims_are_deleted_with_their_set),
]);

/// The managers a, b and c, with the blog and the StatefulSets.
fn set_up() -> Option<Kubectl> {
    let world = Kubectl::with_cluster(&["a", "b", SERVER])?.world;
    let kubectl = Kubectl::with_servers(world, &[SERVER]);
    blog::start(&kubectl);
    sets::start(&kubectl);
    Some(kubectl)
}

fn a_power_loss_keeps_copied_data(kubectl: &Kubectl) {
    // It has the database, and leads the managers, unless another one was faster.
    kubectl.world.kill("a");
    // This also declares that the node is off.
    blog::restore_lost_volume(kubectl);
    sets::bring_back_lost_node(kubectl, "a");
}

fn a_partition_starts_no_ordinal_twice(kubectl: &Kubectl) {
    let posts = blog::posts(kubectl);
    sets::partition_and_reconnect(kubectl, "b");
    assert_eq!(blog::posts(kubectl), posts);
}

fn nothing_stays_terminating(kubectl: &Kubectl) {
    wait_until("nothing is terminating", || {
        let deletions =
            "get pods,jobs,pvc,pv,deploy,sts -A -o jsonpath={.items[*].metadata.deletionTimestamp}";
        let terminating = kubectl.try_run(deletions);
        (terminating.ok && terminating.out.is_empty()).then_some(())
    });
}
