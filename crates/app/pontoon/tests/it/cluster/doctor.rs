//! `pontoon doctor` on a server that is about to join, and the same trial in its join.

use serde_json::Value;

use crate::harness::{require, scenario};
use crate::world::{World, machines, text, wait_until};

scenario!(before_joining: set_up => [
    a_fit_server_passes_and_joins_nothing,
    blocked_ports_are_named,
    a_path_that_loses_large_packets_is_named,
    a_wrong_token_is_refused,
    a_member_checks_the_others,
    the_self_test_finds_what_the_rules_hide,
    an_address_behind_nat_is_explained,
    a_closed_port_refuses_a_join_unless_it_insists,
]);

fn set_up() -> Option<World> {
    require("nft");
    let world = machines(&["a", "new"])?;
    world.form_cluster(&["a"]);
    Some(world)
}

/// The exit code and the findings on a machine, with this token or a valid one.
fn doctor(world: &World, machine: &str, token: Option<&str>) -> (Option<i32>, Vec<Value>) {
    let valid = text(&world.json("a", &["join-token", "worker"])["token"]);
    let target = format!("{}@{}", token.unwrap_or(&valid), world.address("a"));
    let result = world.run_inside(machine, &["pontoon", "doctor", "-o", "json", "--join", &target]);
    (result.code, serde_json::from_str(&result.out).unwrap_or_else(|_| panic!("{result:?}")))
}

/// The checks with a result, each with its detail.
fn with_result(findings: &[Value], result: &str) -> Vec<String> {
    let found = findings.iter().filter(|finding| finding["result"] == result);
    found
        .map(|finding| format!("{}: {}", text(&finding["check"]), text(&finding["detail"])))
        .collect()
}

/// Runs `action` while the firewall of a machine has a rule.
fn with_rule<T>(
    world: &World,
    machine: &str,
    hook: &str,
    rule: &str,
    action: impl FnOnce() -> T,
) -> T {
    let table =
        format!("table ip test {{ chain c {{ type filter hook {hook} priority 0; {rule}; }}; }}");
    world.run_inside(machine, &["nft", &table]).expect_ok();
    let result = action();
    world.run_inside(machine, &["nft", "delete table ip test"]).expect_ok();
    result
}

/// The failed checks of the new server while its firewall has a rule.
fn failures_with_rule(world: &World, hook: &str, rule: &str) -> Vec<String> {
    let (code, findings) = with_rule(world, "new", hook, rule, || doctor(world, "new", None));
    assert_eq!(code, Some(1), "{findings:?}");
    with_result(&findings, "failed")
}

fn a_fit_server_passes_and_joins_nothing(world: &World) {
    let (code, findings) = doctor(world, "new", None);
    assert_eq!(code, Some(0), "{findings:?}");
    let passed = with_result(&findings, "ok");
    for check in
        ["kernel", "cgroups", "ports", "firewall", "clock", "inbound", "MTU", "paths", "node a"]
    {
        assert!(passed.iter().any(|line| line.starts_with(check)), "{check}: {findings:?}");
    }
    for check in ["pod:", "build:"] {
        assert!(passed.iter().any(|line| line.starts_with(check)), "{check} {findings:?}");
    }
    assert_eq!(world.json("new", &["status"])["cluster"], Value::Null);
}

fn blocked_ports_are_named(world: &World) {
    let failures = failures_with_rule(world, "input", "udp dport 4789 drop; tcp dport 10250 drop");
    let [inbound, paths] = &failures[..] else { panic!("{failures:?}") };
    assert!(inbound.contains("on 10250/tcp, 4789/udp:"), "{inbound}");
    assert!(paths.contains("On this server, the host's firewall drops packets from"), "{paths}");

    let failures = failures_with_rule(world, "output", "tcp dport 6443 drop");
    let is_named = |line: &String| line.starts_with("node a") && line.contains("on 6443/tcp (");
    assert!(matches!(&failures[..], [one] if is_named(one)), "{failures:?}");
}

fn a_path_that_loses_large_packets_is_named(world: &World) {
    let rule = "udp length > 1300 drop";
    let (code, findings) = with_rule(world, "new", "input", rule, || doctor(world, "new", None));
    assert_eq!(code, Some(0), "{findings:?}");
    let warnings = with_result(&findings, "warning");
    assert!(warnings.iter().any(|line| line.contains("are lost on the way")), "{warnings:?}");
}

fn a_closed_port_refuses_a_join_unless_it_insists(world: &World) {
    let token = text(&world.json("a", &["join-token", "worker"])["token"]);
    let join = ["join", "--token", &token, &world.address("a").to_string()];
    with_rule(
        world,
        "a",
        "input",
        "udp dport 4789 drop; iifname eth0 tcp dport 10250 reject",
        || {
            let refusal = world.pontoon("new", &join).expect_error();
            let diagnosis =
                "on 4789/udp do not arrive; the other direction works. On a, the host's";
            assert!(refusal.contains(diagnosis), "{refusal}");
            let source = world.address("new");
            let rule =
                format!("insert rule ip test c ip saddr {source} tcp dport {{ 10250 }} accept");
            assert!(refusal.contains(&rule), "{refusal}");
            assert!(
                refusal.contains("nodes need 7946/tcp+udp, 10250/tcp and 4789/udp"),
                "{refusal}"
            );
            assert_eq!(world.json("a", &["node", "ls"])["nodes"].as_array().unwrap().len(), 1);
            assert!(!world.data_dir("new").join("joining.json").exists());

            world.pontoon("new", &[&join[..], &["--skip-network-check"]].concat()).expect_ok();
        },
    );

    // Only the worker can see that the manager's port is closed.
    with_rule(
        world,
        "a",
        "input",
        "iifname eth0 tcp dport 6443 reject with icmp type admin-prohibited",
        || {
            let problem = format!("new cannot reach a at {} on 6443/tcp", world.address("a"));
            wait_until("the closed port is a problem", || {
                world.pontoon("a", &["problems", "-o", "json"]).out.contains(&problem).then_some(())
            });
        },
    );
}

fn a_wrong_token_is_refused(world: &World) {
    let old = text(&world.json("a", &["join-token", "worker"])["token"]);
    world.pontoon("a", &["join-token", "worker", "--rotate"]).expect_ok();
    let failures = with_result(&doctor(world, "new", Some(&old)).1, "failed");
    assert!(matches!(&failures[..], [one] if one.contains("token is not valid")), "{failures:?}");
}

fn a_member_checks_the_others(world: &World) {
    let (code, findings) = doctor(world, "a", None);
    assert_eq!(code, Some(0), "{findings:?}");
    let passed = with_result(&findings, "ok");
    for check in ["node a", "pod:", "build:", "cluster DNS:"] {
        assert!(passed.iter().any(|line| line.starts_with(check)), "{check} {findings:?}");
    }
}

/// The rules alone don't tell, because one of them can't be evaluated.
fn the_self_test_finds_what_the_rules_hide(world: &World) {
    let problems = || world.pontoon("a", &["problems", "-o", "json"]).out;
    let rules = "iifname != pontoon0 accept; meta length < 20 accept; udp dport 53 reject";
    with_rule(world, "a", "input", rules, || {
        let (code, findings) = doctor(world, "a", None);
        assert_eq!(code, Some(1), "{findings:?}");
        let failures = with_result(&findings, "failed");
        assert!(failures.iter().any(|line| line.starts_with("cluster DNS:")), "{failures:?}");
        wait_until("the lost queries are a problem", || {
            problems().contains("pontoon firewall allow").then_some(())
        });
        assert_eq!(world.json("a", &["node", "ls"])["nodes"][0]["status"], "Ready");

        world.run_inside("a", &["pontoon", "firewall", "allow"]).expect_ok();
        wait_until("the node has tested itself again", || {
            world.json("a", &["status"])["warning"]
                .as_str()
                .is_none_or(|all| !all.contains("cluster DNS"))
                .then_some(())
        });
        let refusal = world.run_inside("a", &["pontoon", "firewall", "remove"]).expect_error();
        assert!(refusal.contains("add --yes"), "{refusal}");
        world.run_inside("a", &["pontoon", "firewall", "remove", "--yes"]).expect_ok();
        let left = world.run_inside("a", &["nft", "list table ip test"]).expect_ok().out;
        assert!(!left.contains("comment"), "{left}");
    });
}

fn an_address_behind_nat_is_explained(world: &World) {
    let error = world.pontoon("new", &["init", "--advertise-addr", "192.0.2.77"]).expect_error();
    assert!(error.contains("--public-addr") && error.contains("behind NAT"), "{error}");
}
