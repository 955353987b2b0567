//! Memory and CPU limits from `deploy` and `scale`.

use std::path::Path;

use serde_json::{Value, json};

use super::{Cluster, assert_refused};

pub(super) fn limits_reach_the_container_and_outlast_a_deploy(cluster: &Cluster) {
    let dev = |line: &str| cluster.dev(Path::new("/"), line);
    let deploy = |options: &str| {
        dev(&format!(
            "deploy --stack lean --image box:1 {options} --stop-grace-period 1s -- sleep 999"
        ))
    };
    let limits = || -> Value {
        let pod = cluster.task("default", "lean_web");
        let pod = cluster.world.api_get("a", &format!("/api/v1/namespaces/default/pods/{pod}"));
        pod.unwrap()["spec"]["containers"][0]["resources"]["limits"].clone()
    };

    assert_refused(deploy("--memory 512"), &["minimum of 6m"]);
    deploy("--memory 64M --cpus 0.5").expect_ok();
    assert_eq!(limits(), json!({"memory": "64Mi", "cpu": "500m"}));

    assert_refused(dev("scale --stack lean --cpus lots"), &["not a number of CPUs"]);
    dev("scale web --stack lean --memory 128Mi").expect_ok();
    deploy("--reset cpus").expect_ok();
    assert_eq!(limits(), json!({"memory": "128Mi"}));
    assert_eq!(cluster.dev_json("scale --stack lean")["services"][0]["memoryBytes"], 128 << 20);
    assert!(dev("stack show lean").expect_ok().out.contains("web memory 128 MiB"));

    dev("scale --stack lean --memory 0").expect_ok();
    assert_eq!(limits(), Value::Null);
    dev("stack rm lean").expect_ok();
}
