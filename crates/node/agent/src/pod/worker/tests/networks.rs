//! Tests for pods that have joined networks besides the cluster's.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures::future::BoxFuture;
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pontoon_agent_network::{NetworkPod, PodMembership, PodNetwork, PodNetworkError, PodPort};
use pontoon_model::networks::NetworkAttachment;
use serde_json::json;

use super::fakes::{FakeCalls, WorkerFixture, pod, record_call, take_one};
use crate::runtime::SandboxHandle as _;

/// The place `10.0.NUMBER.5` in the network `d/net-NUMBER`, whose uid is `w-NUMBER`.
fn attachment(number: u8, interface: &str) -> NetworkAttachment {
    serde_json::from_value(json!({"namespace": "d", "network": format!("net-{number}"),
            "uid": format!("w-{number}"), "vni": 4096 + u32::from(number), "interface": interface,
            "address": format!("10.0.{number}.5"), "subnet": format!("10.0.{number}.0/24"),
            "gateway": format!("10.0.{number}.1")}))
    .unwrap()
}

/// Records when pods are connected to the pod network: `attach u-1`.
pub(super) struct FakePodNetwork {
    calls: Arc<FakeCalls>,
    /// How many of the next connections fail.
    failures: AtomicU32,
}

impl FakePodNetwork {
    pub(super) fn new(calls: Arc<FakeCalls>) -> Self {
        Self { calls, failures: AtomicU32::new(0) }
    }
}

impl PodNetwork for FakePodNetwork {
    fn check_ports<'a>(&'a self, _: &'a [PodPort]) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move { Ok(()) })
    }

    fn gateway(&self) -> Option<Ipv4Addr> {
        Some(Ipv4Addr::new(10, 244, 1, 1))
    }

    fn mtu(&self) -> Option<u32> {
        Some(1450)
    }

    fn allocate(&self, _: &str) -> Result<Ipv4Addr, PodNetworkError> {
        Ok(Ipv4Addr::new(10, 244, 1, 2))
    }

    fn attach<'a>(
        &'a self,
        _: PathBuf,
        uid: &'a str,
        _: Ipv4Addr,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move {
            record_call(&self.calls, format!("attach {uid}"));
            if take_one(&self.failures) { Err(PodNetworkError::NoRange) } else { Ok(()) }
        })
    }

    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            record_call(&self.calls, format!("detach {uid}"));
        })
    }
}

/// Records the networks of pods, and when they are connected: `connect u-1 net-1:eth1`.
pub(super) struct FakeNetworks {
    calls: Arc<FakeCalls>,
    pods: Mutex<BTreeMap<String, NetworkPod>>,
    /// How many of the next connections fail.
    failures: AtomicU32,
}

impl FakeNetworks {
    pub(super) fn new(calls: Arc<FakeCalls>) -> Self {
        Self { calls, pods: Mutex::default(), failures: AtomicU32::new(0) }
    }
}

impl PodMembership for FakeNetworks {
    fn join(&self, uid: &str, pod: Option<NetworkPod>) {
        record_call(&self.calls, format!("join {uid}"));
        match pod {
            Some(pod) => drop(self.pods.lock().insert(uid.to_owned(), pod)),
            None => drop(self.pods.lock().remove(uid)),
        }
    }

    fn connect<'a>(
        &'a self,
        uid: &'a str,
        _: PathBuf,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move {
            if take_one(&self.failures) {
                let (network, problem) = ("d/net-1".to_owned(), "no kernel".to_owned());
                return Err(PodNetworkError::Joined { network, problem });
            }
            let pod = self.pods.lock().get(uid).cloned();
            let attachments = pod.into_iter().flat_map(|pod| pod.attachments);
            let interfaces = attachments.map(|one| format!(" {}:{}", one.network, one.interface));
            record_call(&self.calls, format!("connect {uid}{}", interfaces.collect::<String>()));
            Ok(())
        })
    }

    fn leave<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if self.pods.lock().remove(uid).is_some() {
                record_call(&self.calls, format!("leave {uid}"));
            }
        })
    }
}

/// The pod `p` in the networks with these numbers, whose interfaces have no chosen names.
fn pod_in(networks: &[u8]) -> Pod {
    let mut pod = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    let attachments: Vec<_> = networks.iter().map(|number| attachment(*number, "")).collect();
    let annotation = serde_json::to_string(&attachments).unwrap();
    pod.metadata.annotations =
        Some([("pontoon.io/network-attachments".to_owned(), annotation)].into());
    pod
}

/// The last line of the pod's `hosts` file.
fn own_line_in_hosts(fixture: &WorkerFixture) -> String {
    let text = fs::read_to_string(fixture.pod_directory("u-1").join("etc/hosts")).unwrap();
    text.lines().last().unwrap().to_owned()
}

#[tokio::test(start_paused = true)]
async fn no_program_starts_without_the_pod_network() {
    let mut fixture = WorkerFixture::new();
    fixture.pod_network.failures.store(2, Ordering::Relaxed);
    let begun_at = fixture.now();
    let containers = json!([{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]);
    let _handle = fixture.start(&pod(json!({"containers": containers})));
    fixture.until_started("b.0").await;
    // The pauses after the two failures.
    assert_eq!(fixture.now().duration_since(begun_at), SignedDuration::from_secs(1 + 2));
    let failed = ["sandbox u-1", "attach u-1", "create a.0", "remove u-1"];
    let last = ["sandbox u-1", "attach u-1", "create a.0", "start a.0", "create b.0", "start b.0"];
    assert_eq!(fixture.calls(), [&failed[..], &failed, &last].concat());
}

#[tokio::test(start_paused = true)]
async fn a_sandbox_in_which_nothing_has_started_is_not_adopted() {
    let mut fixture = WorkerFixture::new();
    let pod = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_status(|status| status.phase.as_deref() == Some("Running")).await;
    drop(handle);
    // The last daemon ended while it connected another sandbox.
    fixture.runtime.delete("a.0").await.unwrap();
    let before = fixture.calls().len();
    let _handle = fixture.restart_daemon("u-1", &pod);
    fixture.until_started("a.1").await;
    let calls = fixture.calls();
    assert_eq!(calls[before..before + 3], ["remove u-1", "sandbox u-1", "attach u-1"]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_connected_before_its_containers_start() {
    let mut fixture = WorkerFixture::new();
    fixture.networks.failures.store(1, Ordering::Relaxed);
    let _handle = fixture.start(&pod_in(&[1, 2]));
    fixture.until_event("FailedCreatePodSandBox").await;
    fixture.until_started("a.0").await;
    let expected = ["join u-1", "sandbox u-1", "attach u-1", "remove u-1", "sandbox u-1"];
    let expected = expected.into_iter().chain([
        "attach u-1",
        "connect u-1 net-1:eth1 net-2:eth2",
        "create a.0",
        "start a.0",
    ]);
    assert_eq!(fixture.calls(), expected.collect::<Vec<_>>());
    assert_eq!(own_line_in_hosts(&fixture), "10.0.1.5\tp");
}

#[tokio::test(start_paused = true)]
async fn a_running_pod_follows_its_networks() {
    let mut fixture = WorkerFixture::new();
    let handle = fixture.start(&pod_in(&[1, 2]));
    fixture.until_started("a.0").await;
    fixture.networks.failures.store(2, Ordering::Relaxed);
    fixture.update(&handle, &pod_in(&[2, 3]));
    fixture.until_event("FailedNetworkAttachment").await;
    fixture.until_called("connect u-1 net-2:eth2 net-3:eth1").await;
    assert_eq!(own_line_in_hosts(&fixture), "10.0.2.5\tp");
    fixture.update(&handle, &pod_in(&[]));
    fixture.until_called("connect u-1").await;
    assert_eq!(own_line_in_hosts(&fixture), "10.244.1.2\tp");
    let starts = fixture.calls().iter().filter(|call| call.starts_with("start")).count();
    assert_eq!(starts, 1, "the container keeps running");
}

#[tokio::test(start_paused = true)]
async fn interfaces_keep_their_names_under_a_restarted_daemon() {
    let mut fixture = WorkerFixture::new();
    let handle = fixture.start(&pod_in(&[1, 2]));
    fixture.until_started("a.0").await;
    fixture.update(&handle, &pod_in(&[2]));
    fixture.until_called("connect u-1 net-2:eth2").await;
    // The record is written once there is nothing left to do.
    fixture.until_status(|status| status.phase.as_deref() == Some("Running")).await;
    drop(handle);
    let before = fixture.calls().len();
    let _handle = fixture.restart_daemon("u-1", &pod_in(&[2]));
    let called = async {
        while fixture.calls().len() < before + 2 {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(3600), called)
        .await
        .expect("the pod is adopted");
    assert_eq!(fixture.calls()[before..], ["join u-1", "connect u-1 net-2:eth2"]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_has_ended_does_not_join_its_networks_again() {
    let job_in = |networks: &[u8]| {
        let mut job = pod_in(networks);
        job.spec.as_mut().unwrap().restart_policy = Some("Never".to_owned());
        job
    };
    let mut fixture = WorkerFixture::new();
    let handle = fixture.start(&job_in(&[1]));
    fixture.until_started("a.0").await;
    fixture.exit(&handle, "a.0", 0);
    fixture.until_called("detach u-1").await;
    assert!(fixture.calls().contains(&"leave u-1".to_owned()));

    let mut changed = job_in(&[2]);
    let deleted_at = serde_json::from_value(json!(fixture.now())).unwrap();
    changed.metadata.deletion_timestamp = Some(deleted_at);
    fixture.update(&handle, &changed);
    fixture.until_removed().await;
    assert!(fixture.networks.pods.lock().is_empty());
    assert_eq!(fixture.calls().iter().filter(|call| *call == "join u-1").count(), 1);
}
