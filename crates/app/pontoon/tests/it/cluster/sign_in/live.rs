//! The rows that the dashboard's port sends for real pods.

use serde_json::{Value, json};

use super::client::Tab;
use crate::world::{World, wait_until};

/// Waits until the first line of a new stream has all of these texts, and returns it.
pub(super) fn wait_for_line(tab: &Tab, query: &Value, texts: &[&str]) -> Value {
    wait_until(&format!("the rows of {query} have {texts:?}"), || {
        let line = tab.first_line(&json!({"queries": {"q": query}}))?;
        texts.iter().all(|text| line.contains(text)).then(|| serde_json::from_str(&line).unwrap())
    })
}

pub(super) fn check(world: &World) {
    let image =
        world.kubectl_get("a", &["deployment", "hello"])["spec"]["template"]["spec"]["containers"]
            [0]["image"]
            .take();
    let image = format!("--image={}", image.as_str().unwrap());
    let run = |name: &str, container: Value, volumes: Value| {
        let mut container = container;
        container["name"] = json!(name);
        let patch = json!({"spec": {"containers": [container], "volumes": volumes}});
        let patch = format!("--overrides={patch}");
        world.kubectl("a", &["run", name, &image, "--override-type=strategic", &patch]).expect_ok();
    };
    run("big", json!({"resources": {"requests": {"cpu": "800"}}}), json!([]));
    run("crash", json!({"command": ["/pontoon", "no-such-command"]}), json!([]));
    let mount = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    run("mount", mount, json!([{"name": "v", "configMap": {"name": "missing"}}]));

    let (admin, viewer) =
        (Tab::signed_in(world, "b", &[]), Tab::signed_in(world, "b", &["--read-only"]));
    let causes = [
        "No node has enough capacity: each pod requests 800 CPU",
        "Container crash has exited",
        "A volume cannot be mounted",
    ];
    let line = wait_for_line(&viewer, &json!({"list": "apps"}), &causes);
    assert_eq!(line["cluster"]["nodes"]["total"], 3, "{line}");
    let fit = json!({"list": "fit", "of": {"kind": "Pod", "namespace": "default", "name": "big"}});
    wait_for_line(&viewer, &fit, &["it requests at most", r#""total":3"#]);
    wait_for_line(&viewer, &json!({"list": "nodes"}), &[r#""role":"leader""#]);

    world.kubectl("a", &["create", "secret", "generic", "hidden"]).expect_ok();
    let configs = json!({"list": "configs", "internal": true});
    wait_for_line(&admin, &configs, &["hidden"]);
    assert!(
        !wait_for_line(&viewer, &configs, &["kube-root-ca.crt"]).to_string().contains("hidden")
    );
    wait_until("a node has a history", || {
        viewer.get("/ui/history?node=c").json()["series"]["memory"].as_array().map(drop)
    });
    world
        .kubectl(
            "a",
            &["delete", "pod/big", "pod/crash", "pod/mount", "secret/hidden", "--wait=false"],
        )
        .expect_ok();
}
