//! Jobs and CronJobs: the generated selector, pods that are counted in one transaction, and time
//! zones.

use pontoon_model::names::FINALIZER_JOB_TRACKING;
use pontoon_model::resource::{CRON_JOBS, JOBS, PODS};
use serde_json::{Value, json};

use super::{assert_refused, fixture, pod};
use crate::object_ref::ObjectRef;
use crate::options::{DeleteOptions, WriteOptions, WrittenPart};

fn job(name: &str) -> Value {
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    json!({"metadata": {"name": name}, "spec": {"template": {"spec": pod}}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_selects_its_pods_by_its_uid() {
    let fixture = fixture().await;
    let created = fixture.make(JOBS, job("a")).await.unwrap().value().unwrap();
    let uid = &created["metadata"]["uid"];
    let selected =
        &created["spec"]["selector"]["matchLabels"]["batch.kubernetes.io/controller-uid"];
    assert_eq!(selected, uid);
    assert_eq!(created["spec"]["template"]["metadata"]["labels"]["job-name"], "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn patches_are_applied_together_or_not_at_all() {
    let fixture = fixture().await;
    let mut body = pod("p");
    body["metadata"]["finalizers"] = json!([FINALIZER_JOB_TRACKING]);
    let pod = fixture.make(PODS, body).await.unwrap();
    let job = fixture.make(JOBS, job("a")).await.unwrap();
    fixture.remove(PODS, "p", &DeleteOptions::default()).await.unwrap();
    let current_pod = fixture.get(PODS, Some("default"), "p").await.unwrap();
    // Counts the pod if it still has this version.
    let count = async |pod_version: u64| {
        let namespace = Some("default");
        let job_version = job.meta.resource_version.to_string();
        let counted =
            json!({"metadata": {"resourceVersion": job_version}, "status": {"succeeded": 1}});
        let released =
            json!({"metadata": {"resourceVersion": pod_version.to_string(), "finalizers": []}});
        let patches = [
            (ObjectRef { resource: JOBS, namespace, name: "a" }, WrittenPart::Status, counted),
            (ObjectRef { resource: PODS, namespace, name: "p" }, WrittenPart::None, released),
        ];
        fixture.patch_together(&patches, &WriteOptions::default()).await
    };
    let outdated = count(pod.meta.resource_version).await.unwrap_err();
    assert!(outdated.is_conflict(), "{outdated:?}");
    assert_eq!(fixture.value(JOBS, "a").await["status"]["succeeded"], Value::Null);

    let patched = count(current_pod.meta.resource_version).await.unwrap();
    assert_eq!(patched[0].meta.resource_version, patched[1].meta.resource_version);
    assert!(patched[1].meta.finalizers.is_empty());
    assert_eq!(fixture.value(JOBS, "a").await["status"]["succeeded"], 1);
    assert!(!fixture.exists(PODS, "p").await, "nothing else kept the deleted pod");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_zone_must_exist() {
    let fixture = fixture().await;
    let cron_job = |zone: &str| {
        let spec = json!({"schedule": "@daily", "timeZone": zone,
                          "jobTemplate": {"spec": job("a")["spec"]}});
        json!({"metadata": {"name": "a"}, "spec": spec})
    };
    let unknown = fixture.make(CRON_JOBS, cron_job("Europe/Atlantis")).await;
    let message = "spec.timeZone: Invalid value: \"Europe/Atlantis\": unknown time zone";
    assert_refused(unknown, 422, message);
    fixture.make(CRON_JOBS, cron_job("Etc/UTC")).await.unwrap();
    let changed = fixture.put(CRON_JOBS, "a", cron_job("Mars/Olympus"), WrittenPart::None).await;
    assert_refused(changed, 422, "unknown time zone Mars/Olympus");
}
