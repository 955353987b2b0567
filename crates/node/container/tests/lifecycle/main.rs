//! Tests with real sandboxes on this machine's kernel. This binary contains the tests, the shim
//! that they start, and the program that runs in the containers, so nothing else is needed. It has
//! a harness of its own, because `main` must become the shim or the program before anything else.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test, but clippy does not recognise it as one"
)]

mod abi;
mod arguments;
mod docker;
mod fixture;
mod isolation;
mod kept;
mod life;
mod limits;
mod payload;
mod streams;
mod supervision;

use arguments::Arguments;

/// The name of a test and its function.
type NamedTest = (&'static str, fn());

/// Converts lists of async functions, by module, to tests named `MODULE::FUNCTION`. Each runs on
/// its own tokio runtime.
macro_rules! tests {
    ($($module:ident: $($name:ident)*;)*) => {
        &[$($((
            concat!(stringify!($module), "::", stringify!($name)),
            (|| fixture::block_on($module::$name())) as fn(),
        )),*),*]
    };
}

const TESTS: &[NamedTest] = tests! {
    arguments: select_tests_like_rusts_harness;
    life: starts_and_exits program_that_cannot_be_executed daemon_restart silent_shim shim_crash
        leftovers_do_not_block_recovery removal_leaves_nothing_behind kill_and_delete
        invalid_ids_and_states_are_refused events_of_all_sandboxes_are_published
        spawner_runs_in_its_own_session spare_shims_start_sandboxes
        shims_close_inherited_descriptors
        containers_end_with_their_lease paused_sandboxes_continue;
    streams: output_is_logged log_rotates exec_streams exec_terminal
        host_dev_null_cannot_be_changed container_terminal attached_stdin attached_output;
    supervision: a_cancelled_command_loses_its_whole_tree the_wrapper_kills_the_tree_without_the_shim
        another_users_processes_are_killed background_processes_outlive_their_command
        a_terminal_is_hung_up the_supervisor_has_nothing_of_the_host the_wrapper_is_transparent;
    isolation: namespaces_and_host_name shared_pid_namespace joined_pid_namespace
        shared_pid_namespace_does_not_expose_the_host seccomp_and_capabilities
        seccomp_without_no_new_privileges unconfined_and_privileged users_and_homes
        mounts_and_read_only_root mounts_propagate image_volumes
        image_symlinks_cannot_escape_the_root masked_paths proc_cannot_be_mounted_over
        host_namespaces sysctls containers_do_not_inherit_the_umask monitoring_agents_see_the_host;
    kept: clients_attach_before_the_start frozen_containers_can_be_killed
        files_can_outlive_a_container;
    abi: runs_32_bit_programs;
    docker: an_init_forwards_signals_and_reaps_orphans an_init_keeps_the_terminal_and_the_errors
        ulimits_groups_and_host_name named_devices_can_be_used swap_is_limited
        containers_find_their_cgroup device_rules_let_devices_be_opened;
    limits: memory_limit_kills_the_container pids_and_cpu programs_do_not_inherit_the_daemons_limits
        container_sees_its_cgroup_as_root pure_cgroup2 privileged_container_manages_cgroups
        stats_are_counted limits_change_while_a_container_runs device_access_is_restricted;
};

fn main() {
    pontoon_container::shim::run_if_shim();
    payload::run_if_payload();
    let arguments = Arguments::parse(std::env::args().skip(1));
    let selected = TESTS.iter().filter(|(name, _)| arguments.select(name));
    if arguments.list {
        selected.for_each(|(name, _)| println!("{name}: test"));
        return;
    }
    if !pontoon_test_support::is_root() {
        return;
    }
    let mut failures = Vec::new();
    for (name, test) in selected {
        let passed = std::panic::catch_unwind(test).is_ok();
        println!("test {name} ... {}", if passed { "ok" } else { "FAILED" });
        if !passed {
            failures.push(*name);
        }
    }
    if !failures.is_empty() {
        println!("failed: {}", failures.join(", "));
        std::process::exit(1);
    }
}
