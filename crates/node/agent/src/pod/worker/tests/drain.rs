//! Tests for pods that drain before they are stopped.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_agent_state::Assignments;
use pontoon_model::names::ANNOTATION_DRAIN_TIMEOUT;
use serde_json::json;

use super::super::*;
use super::fakes::{WorkerFixture, pod};

/// Deletes a pod that stays among its Service's endpoints, and changes it a second later. Returns
/// the seconds on the paused clock until SIGTERM and until SIGKILL.
async fn signal_times(change: impl FnOnce(&mut Pod, &mut Assignments)) -> [i64; 2] {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.ignore_sigterm();
    let mut pod = pod(json!({"terminationGracePeriodSeconds": 7,
        "containers": [{"name": "a", "image": "i"}]}));
    pod.metadata.annotations = Some([(ANNOTATION_DRAIN_TIMEOUT.into(), "4s".into())].into());
    let PodId { namespace, name, uid } = PodId::of(&pod).unwrap();
    let slice = json!({"metadata": {}, "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.244.1.2"], "targetRef": {"uid": uid}}]});
    fixture.assignments.send_modify(|all| {
        let (all, key) = (Arc::make_mut(all), (namespace, name));
        all.slices.insert(key.clone(), Arc::new(serde_json::from_value(slice).unwrap()));
        all.pods.insert(key, Arc::new(pod.clone()));
    });
    let handle = fixture.start(&pod);
    fixture.until_started("a.0").await;

    let deleted_at = fixture.now();
    pod.metadata.deletion_timestamp = Some(Time(deleted_at));
    fixture.update(&handle, &pod);
    tokio::time::sleep(Duration::from_secs(1)).await;
    fixture.assignments.send_modify(|all| change(&mut pod, Arc::make_mut(all)));
    fixture.update(&handle, &pod);

    fixture.until_called("kill a.0 15").await;
    let terminated_at = fixture.now();
    fixture.until_called("kill all a.0 9").await;
    [terminated_at, fixture.now()].map(|at| at.duration_since(deleted_at).as_secs())
}

#[tokio::test(start_paused = true)]
async fn the_grace_period_begins_after_the_drain() {
    assert_eq!(signal_times(|_, _| {}).await, [4, 11]);
}

#[tokio::test(start_paused = true)]
async fn a_shorter_grace_period_ends_the_drain() {
    let times = signal_times(|pod, _| pod.metadata.deletion_grace_period_seconds = Some(2));
    assert_eq!(times.await, [1, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_forced_deletion_ends_the_drain() {
    assert_eq!(signal_times(|_, assignments| assignments.pods.clear()).await, [1, 8]);
}
