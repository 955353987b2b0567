//! Tests of what the policies need from the daemon before, in a network namespace.

use std::path::Path;

use pontoon_network::{Network, PolicyDirection, PolicyPeers, PolicyPorts, PolicyRule};
use serde_json::{from_value, json};

use super::*;
use crate::config::NetworkConfig;
use crate::services::tests::{can_run, in_namespace, run, two_nodes, wait_until};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 2);

/// The pod `u` at [`ADDRESS`], with a policy that names a set.
fn assignments() -> Assignments {
    let (mut all, key) = (two_nodes(), ("n".to_owned(), "web".to_owned()));
    let pod = json!({"metadata": {"namespace": "n", "uid": "u"}, "status": {"podIP": ADDRESS}});
    all.pods.insert(key.clone(), from_value(pod).unwrap());
    let rule = json!({"from": [{"podSelector": {}}], "ports": [{"port": 5432}]});
    let spec = json!({"policyTypes": ["Ingress"], "ingress": [rule]});
    all.policies.apply(from_value(json!({"policy": {"key": key, "spec": spec}})).unwrap());
    all
}

/// The enforcer of a daemon that has just started, and the sender of its assignments.
fn start(
    run_dir: &Path,
    all: Assignments,
) -> (Arc<PolicyEnforcer>, watch::Sender<Arc<Assignments>>) {
    let config = NetworkConfig::new("n1", [192, 0, 2, 1].into(), run_dir, run_dir);
    let network = Arc::new(NodeNetwork::new(Network::new("test").unwrap(), config).unwrap());
    let (sender, assignments) = watch::channel(Arc::new(all));
    let guard = PolicyGuard::new("policy").unwrap();
    (PolicyEnforcer::new(network, guard, assignments, Arc::default()), sender)
}

#[test]
fn a_new_pod_gets_no_address_of_a_record_or_a_status() {
    if !can_run() {
        return;
    }
    in_namespace(async || {
        let dir = tempfile::tempdir().unwrap();
        let (enforcer, _sender) = start(dir.path(), assignments());
        enforcer.network.remember("recorded", Ipv4Addr::new(10, 244, 1, 3));
        enforcer
            .network
            .ensure("10.244.1.0/24".parse().unwrap(), &Assignments::default(), false)
            .await
            .unwrap();
        assert_eq!(enforcer.allocate("new").unwrap(), Ipv4Addr::new(10, 244, 1, 4));
        assert_eq!(enforcer.allocate("u").unwrap(), ADDRESS);
    });
}

#[test]
fn a_daemon_without_a_manager_restores_the_table_of_the_one_before() {
    if !can_run() {
        return;
    }
    in_namespace(async || {
        let dir = tempfile::tempdir().unwrap();
        let mut tables = Vec::new();
        for all in [assignments(), Assignments::default()] {
            let (enforcer, _sender) = start(dir.path(), all);
            enforcer.network.adopt("u", ADDRESS);
            let shutdown = CancellationToken::new();
            let task = tokio::spawn(enforcer.clone().run(Arc::default(), shutdown.clone()));
            wait_until("it has a table", async || enforcer.guard.exists().await.unwrap()).await;
            shutdown.cancel();
            task.await.unwrap();
            tables.push(run("nft --stateless list ruleset && nft flush ruleset"));
            if let Some(written) = &enforcer.state.lock().await.written {
                assert_eq!(stored::read(enforcer.stored_path()).await.as_ref(), Some(&**written));
            }
        }
        assert!(tables[0].contains("ingress-10.244.1.2"), "{}", tables[0]);
        assert_eq!(tables[0], tables[1]);
    });
}

#[test]
fn the_kernel_takes_the_most_rules_that_a_pod_can_have() {
    if !can_run() {
        return;
    }
    in_namespace(async || {
        let rule = |port| PolicyRule {
            peers: PolicyPeers::Set("clients".into()),
            ports: PolicyPorts::Range(6, port, port),
        };
        let rules = (1..).take(RULES_MAX).map(rule).collect();
        let pods = [((PolicyDirection::Ingress, ADDRESS), rules)].into();
        let table =
            PolicyTable { ipv6: None, subnet: ADDRESS.into(), pods, sets: imbl::OrdMap::new() };
        PolicyGuard::new("policy").unwrap().set(Arc::new(table)).await.unwrap();
    });
}
