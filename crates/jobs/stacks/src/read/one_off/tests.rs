//! What a one-off task has of its service, and who owns a task.

use pontoon_model::grant;
use pontoon_model::names::ANNOTATION_SLOT;
use pontoon_model::resource::PODS;
use pontoon_services::named;

use super::*;
use crate::read::needs::tests::{cache_with, desired, insert};

fn cluster(fields: &str) -> Cache {
    let file = format!(
        "services: {{web: {{image: a, {fields}}}}}
volumes: {{data: {{name: '{{{{ .Service.Name }}}}_{{{{.Task.Slot}}}}'}}}}"
    );
    cache_with(&[&desired("default", "shop", &file)])
}

fn task(cache: &Cache) -> (Pod, Option<String>) {
    let service = named(cache, "default", "shop_web").unwrap().workload;
    let command = OneOffCommand { command: vec!["$(id)".to_owned()], ..OneOffCommand::default() };
    let pod = pod_for(&service, &command, cache, Timestamp::UNIX_EPOCH).unwrap();
    let node = node_with_data(&service, &pod, cache);
    (pod, node)
}

#[test]
fn nothing_leads_to_the_task_or_starts_it_again() {
    let cache = cluster(
        "hostname: front, command: serve, restart: always, environment: [MODE=live], \
         networks: {default: {aliases: [front]}}, x-ports: ['5353:53/udp@host']",
    );
    let service = named(&cache, "default", "shop_web").unwrap().workload;
    let (template, (pod, _)) = (spec::pod_template(&service).unwrap(), task(&cache));

    for word in ["front", "serve", "hostPort", "\"shop_web\""] {
        assert!(json!(template).to_string().contains(word), "{word}");
        assert!(!json!(pod).to_string().contains(word), "{word}");
    }
    assert_ne!(pod.metadata.labels.as_ref(), spec::pod_labels(&service));
    assert!(pod.metadata.annotations.unwrap().contains_key(ANNOTATION_NETWORKS));

    let (spec, model) = (pod.spec.unwrap(), &template.spec.as_ref().unwrap().containers[0]);
    let container = &spec.containers[0];
    assert_eq!(spec.restart_policy.as_deref(), Some("Never"));
    assert_eq!((&container.env, &container.env_from), (&model.env, &model.env_from));
    assert_eq!(json!(container.command), json!(["$$(id)"]));
}

#[test]
fn the_task_gets_the_volumes_of_the_first_running_replica() {
    for (fields, node, volumes) in
        [("volumes: ['data:/d']", Some("b"), &["shop_web_2"][..]), ("user: '1'", None, &[])]
    {
        let mut cache = cluster(fields);
        let service = named(&cache, "default", "shop_web").unwrap().workload;
        for (slot, node, phase) in
            [("1", "a", "Failed"), ("2", "b", "Running"), ("10", "c", "Running")]
        {
            let (labels, annotations) =
                (spec::pod_labels(&service), json!({ANNOTATION_SLOT: slot}));
            let pod = json!({
                "metadata": {"namespace": "default", "name": node, "labels": labels, "annotations": annotations},
                "spec": {"nodeName": node, "containers": []},
                "status": {"phase": phase},
            });
            insert(&mut cache, PODS, pod);
        }

        let (pod, chosen) = task(&cache);
        let names = mounted_by(&pod, "b", None).into_iter().map(|volume| volume.name);
        assert_eq!(chosen.as_deref(), node);
        assert_eq!(Vec::from_iter(names), volumes);
    }
}

#[test]
fn entering_a_task_needs_what_its_pod_has() {
    let cache = cluster("environment: [MODE=live]");
    let needs = |stack: &str, pod: &Pod| {
        let stack = StackName::new("default", stack);
        let needs = needs_of_task(&stack, pod, ImageNames::default(), &cache)?;
        Some(grant::texts(&needs).join(" "))
    };
    let (mut pod, _) = task(&cache);
    assert_eq!(needs("shop", &pod).as_deref(), Some(""));
    assert_eq!(needs("blog", &pod), None);

    let claim = json!([{"name": "other", "persistentVolumeClaim": {"claimName": "bank"}}]);
    for (field, value) in [("automountServiceAccountToken", json!(true)), ("volumes", claim)] {
        let mut changed = json!(pod);
        changed["spec"][field] = value;
        let needs = needs("shop", &serde_json::from_value(changed).unwrap()).unwrap();
        assert!(needs.contains("volume=*"), "{field}: {needs}");
    }

    let debugger = json!([{"name": "debug", "securityContext": {"privileged": true}}]);
    pod.spec.as_mut().unwrap().ephemeral_containers = serde_json::from_value(debugger).unwrap();
    assert_eq!(needs("shop", &pod).as_deref(), Some("privilege=privileged"));

    pod.metadata.owner_references = None;
    assert_eq!(needs("shop", &pod), None);
}
