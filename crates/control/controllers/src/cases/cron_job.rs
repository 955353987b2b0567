//! Tests of the plans for a CronJob. A case has its `spec`, the time of its creation (by default
//! half an hour ago), its Jobs, and the plan:
//!
//! ```text
//! spec {"schedule": "0 * * * *", "concurrencyPolicy": "Replace"}
//! created 2026-11-23T09:30:00Z
//! job a at=2026-11-23T09:00:00Z Complete
//! => start 2026-11-23T10:00:00Z, wait 3600s
//! ```
//!
//! A Job without a time was started by a user. The rules of the zone `Europe/Berlin` are loaded.

use jiff::tz::TimeZone;
use pontoon_cache::{Cache, Key, TimeZoneRules};
use pontoon_model::{names, patch, resource};
use serde_json::{Value, json};

use super::{add_object, now, read_cases, value_of};
use crate::cron_job::reconcile;
use crate::plan::{PatchedPart, Plan, PlanAction};

fn job(line: &str) -> Value {
    let name = line.split_whitespace().nth(1).unwrap();
    let time = value_of(line, "at");
    let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "cron", "uid": "cron",
                       "controller": true});
    let mut job = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name, "annotations": {},
                     "ownerReferences": [owner]},
        "spec": {"template": {}},
        "status": {"startTime": time},
    });
    if let Some(time) = time {
        job["metadata"]["annotations"][names::ANNOTATION_CRON_JOB_TIME] = json!(time);
    }
    let end = line.split_whitespace().last().filter(|word| ["Complete", "Failed"].contains(word));
    if let Some(end) = end {
        job["status"]["conditions"] = json!([{"type": end, "status": "True"}]);
    }
    job
}

/// The plan for the CronJob after its status has been updated, and this status.
fn settled_plan(cron_job: Value, jobs: &[Value]) -> (Plan, Value) {
    let mut cron_job = cron_job;
    loop {
        let mut cache = Cache::default();
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let rules = TimeZoneRules { zone, loaded: now() };
        cache.time_zones.insert("Europe/Berlin".to_owned(), rules);
        add_object(&mut cache, resource::CRON_JOBS, cron_job.clone());
        jobs.iter().for_each(|job| add_object(&mut cache, resource::JOBS, job.clone()));
        let key = Key::new(resource::CRON_JOBS, Some("default"), "cron");
        let plan = reconcile(now(), &key, &cache);
        let status_patch = plan.actions.iter().find_map(|action| match action {
            PlanAction::Patch { sub: PatchedPart::Status, patch, .. } => Some(&patch["status"]),
            _ => None,
        });
        let Some(status_patch) = status_patch else { return (plan, cron_job["status"].take()) };
        patch::merge(&mut cron_job["status"], status_patch).unwrap();
    }
}

fn outcome(plan: &Plan) -> String {
    let step = |action: &PlanAction| match action {
        PlanAction::Create { body, .. } => {
            let time = &body["metadata"]["annotations"][names::ANNOTATION_CRON_JOB_TIME];
            Some(format!("start {}", time.as_str().unwrap()))
        }
        PlanAction::Delete { key, .. } => Some(format!("delete {}", key.name)),
        PlanAction::LoadTimeZone { name } => Some(format!("load {name}")),
        PlanAction::CheckUnchanged { .. } | PlanAction::Event { .. } => None,
        unexpected => panic!("{unexpected:?}"),
    };
    let mut steps: Vec<String> = plan.actions.iter().filter_map(step).collect();
    steps.extend(plan.requeue_after.map(|after| match after.as_secs() {
        0 => "again".to_owned(),
        seconds => format!("wait {seconds}s"),
    }));
    steps.join(", ")
}

fn cron_job(spec: Value, created: &str) -> Value {
    let mut cron_job = json!({
        "metadata": {"name": "cron", "namespace": "default", "uid": "cron",
                     "creationTimestamp": created},
        "spec": {"jobTemplate": {"metadata": {"labels": {"app": "backup"}},
                                 "spec": {"backoffLimit": 1, "template": {}}}},
        "status": {},
    });
    cron_job["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    resource::CRON_JOBS.strategy.set_defaults(&mut cron_job);
    cron_job
}

#[test]
fn cron_jobs() {
    for case in read_cases("cron_job") {
        let value = |name: &str| case.iter().find_map(|line| line.strip_prefix(name));
        let spec = serde_json::from_str(value("spec ").unwrap()).unwrap();
        let created = value("created ").unwrap_or("2026-11-23T09:30:00Z");
        let jobs: Vec<Value> =
            case.iter().filter(|line| line.starts_with("job ")).map(|line| job(line)).collect();
        let (plan, _) = settled_plan(cron_job(spec, created), &jobs);
        let expected = value("=>").unwrap().trim();
        assert_eq!(outcome(&plan), expected, "{case:#?}\n{plan:#?}");
    }
}

#[test]
fn a_started_job_is_that_of_the_template() {
    let cron_job = cron_job(json!({"schedule": "@hourly"}), "2026-11-23T09:30:00Z");
    let (plan, _) = settled_plan(cron_job, &[]);
    let created = plan.actions.iter().find_map(|action| match action {
        PlanAction::Create { body, .. } => Some(body),
        _ => None,
    });
    let job = created.unwrap();
    assert_eq!(job["metadata"]["name"], "cron-29923800");
    assert_eq!(job["metadata"]["labels"], json!({"app": "backup"}));
    assert_eq!(job["metadata"]["ownerReferences"][0]["uid"], "cron");
    assert_eq!(job["spec"]["backoffLimit"], 1);
}

#[test]
fn the_status_follows_from_the_jobs() {
    let mut cron_job = cron_job(json!({"schedule": "@hourly"}), "2026-11-23T07:30:00Z");
    cron_job["status"] = json!({"active": [{"name": "a", "uid": "a"}, {"name": "x", "uid": "x"}]});
    let mut complete = job("job a at=2026-11-23T08:00:00Z Complete");
    complete["status"]["completionTime"] = json!("2026-11-23T08:05:00Z");
    let running = job("job b at=2026-11-23T09:00:00Z");
    let (_, status) = settled_plan(cron_job, &[complete, running]);
    let reference = json!({"apiVersion": "batch/v1", "kind": "Job", "namespace": "default",
                           "name": "b", "uid": "b"});
    let expected = json!({"active": [reference], "lastScheduleTime": "2026-11-23T09:00:00Z",
                          "lastSuccessfulTime": "2026-11-23T08:05:00Z"});
    assert_eq!(status, expected);
}

#[test]
fn times_from_a_clock_that_was_ahead_are_replaced() {
    let ahead = "2027-11-23T09:00:00Z";
    let mut has_run = cron_job(json!({"schedule": "@hourly"}), "2026-11-23T07:30:00Z");
    has_run["status"] = json!({"lastScheduleTime": ahead, "lastSuccessfulTime": ahead});
    for cron_job in [has_run, cron_job(json!({"schedule": "@hourly"}), ahead)] {
        let (_, status) = settled_plan(cron_job, &[]);
        assert_eq!(status, json!({"lastScheduleTime": "2026-11-23T10:00:00Z"}));
    }
}

#[test]
fn a_job_that_a_user_has_started_counts_as_a_success() {
    let cron_job = cron_job(json!({"schedule": "@daily"}), "2026-11-23T07:30:00Z");
    let mut by_hand = job("job a Complete");
    by_hand["status"]["completionTime"] = json!("2026-11-23T08:05:00Z");
    let (_, status) = settled_plan(cron_job, &[by_hand]);
    assert_eq!(status, json!({"lastSuccessfulTime": "2026-11-23T08:05:00Z"}));
}

#[test]
fn a_rehearsal_starts_no_job_until_that_is_allowed() {
    for (allowed, expected) in [("git", ""), ("cronjobs", "start 2026-11-23T10:00:00Z, wait 3600s")]
    {
        let mut cache = Cache::default();
        let hourly = cron_job(json!({"schedule": "0 * * * *"}), "2026-11-23T09:30:00Z");
        add_object(&mut cache, resource::CRON_JOBS, hourly);
        let annotations = json!({names::ANNOTATION_REHEARSAL: allowed});
        let system = json!({"name": names::NAMESPACE_SYSTEM, "annotations": annotations});
        add_object(&mut cache, resource::NAMESPACES, json!({"metadata": system}));

        let key = Key::new(resource::CRON_JOBS, Some("default"), "cron");
        assert_eq!(outcome(&reconcile(now(), &key, &cache)), expected);
    }
}
