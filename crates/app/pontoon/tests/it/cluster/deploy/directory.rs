//! Deployments of a directory.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::{Cluster, NODES, SITE};
use crate::cluster::kubectl::split_words;
use crate::world::{run, wait_until};

/// Loads this computer's Python under the name of the example's base image.
pub(super) fn load_python(cluster: &Cluster) {
    let archive = cluster.path("python.tar");
    let script = r#"set -e; library=$(/usr/bin/python3 -c 'import os; print(os.path.dirname(os.__file__))')
tar -chf "$0" --exclude __pycache__ --exclude 'config-*' --exclude sitecustomize.py \
    /usr/bin/python3 "$library" $(ldd /usr/bin/python3 | grep -o '/[^ ]*')"#;
    let mut tar = Command::new("sh");
    tar.args(["-c", script]).arg(&archive);
    run(tar).expect_ok();
    cluster.root(&format!("image import {} python:3.13-slim", archive.display()));
}

/// Makes the example listen before it has loaded. A visitor who arrives too early gets an error.
const SLOW_START: &str = r#"    is_loaded = False

    def do_GET(self) -> None:
        if self.path == "/robots.txt" and self.headers["Host"] == "greeter.test":
            __import__("time").sleep(2)
            Greeter.is_loaded = True
        if not Greeter.is_loaded:
            return self.send_error(500)
"#;

pub(super) fn the_example_is_shipped_changed_and_rolled_back(cluster: &Cluster) {
    load_python(cluster);
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/greeter");
    let [dockerfile, source] =
        ["Dockerfile", "app.py"].map(|name| fs::read_to_string(example.join(name)).unwrap());
    let directory = cluster.write("greeter", &[("Dockerfile", &dockerfile), ("app.py", &source)]);
    let (url, dev) = ("https://greeter.test/", |line: &str| cluster.dev(&directory, line));

    let shown = dev("deploy --replicas 3").expect_ok().out;
    let address = shown.split(' ').find(|word| word.starts_with("http://")).unwrap();
    assert!(cluster.get("c", address, &[]).contains("Hello, world"), "{shown}");

    let shown = dev("deploy --host greeter.test").expect_ok().out;
    assert_eq!(shown, "greeter runs at https://greeter.test (deployment 2)\n");
    cluster.wait_for_page(url, "Hello, world");

    cluster.without_a_failed_request(url, || {
        dev("env set --stack greeter GREETING=A$$hoy").expect_ok();
        let slow = source.replace("    def do_GET(self) -> None:\n", SLOW_START);
        assert_ne!(slow, source);
        cluster.write("greeter", &[("app.py", &slow.replace("world", "sailor"))]);
        dev("deploy").expect_ok();
        cluster.wait_for_page(url, "A$$hoy, sailor");

        cluster.write("greeter", &[("app.py", "raise SystemExit('no sails')")]);
        let failed = dev("deploy");
        assert_eq!(failed.code, Some(1));
        assert!(
            failed.err.contains("no sails") && failed.err.contains("previous version is running"),
            "{}",
            failed.err
        );
        cluster.wait_for_page(url, "A$$hoy, sailor");

        dev("rollback --to 3").expect_ok();
        cluster.wait_for_page(url, "A$$hoy, world");
    });

    // This one starts, and rejects every request.
    cluster.write(
        "greeter",
        &[("app.py", &source.replace("send_response(200)", "send_response(400)"))],
    );
    let error = dev("deploy").expect_error();
    let cause = "greeter.test returns 400 Bad Request, but returned 200 OK before";
    assert!(error.contains(cause) && error.contains("--health-path"), "{error}");
    assert!(cluster.get("a", url, &[]).ends_with(" 200"));

    let rival = cluster.write(
        "rival",
        &[("compose.yaml", "services: {web: {image: box:1, x-ports: ['greeter.test:80']}}")],
    );
    assert!(cluster.dev(&rival, "deploy").expect_error().contains("belongs to the stack greeter"));

    let [good, bad] = ["Succeeded dev", "RolledBack dev"];
    assert_eq!(
        cluster.history("greeter"),
        [good, good, good, good, bad, "Succeeded dev to 3", bad]
    );
    cluster.remove("greeter");
}

const SHOP: &str = r#"
services:
  db:
    image: box:1
    command: [sh, -c, "trap exit TERM; httpd -f -p 5432 -h /data & wait"]
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.hostname==a]}}
  web:
    build: .
    x-ports: ["shop.test:8080/https"]
    depends_on: [db]
    environment: [FROM_SHELL, FROM_FILE]
    volumes: ["./banner:/www/banner:ro"]
    pre_start: [{command: [echo, first hook]}, {command: [sh, -c, "echo hook of $$(id -u)"], user: "9"}]
    x-pre_deploy:
      command: [sh, -c, "echo migrating $$FROM_SHELL $$FROM_FILE; nc db 5432 </dev/null && ! grep bad /www/index.html"]
  helper:
    image: box:1
    user: "7"
    network_mode: service:web
    volumes: ["./banner:/own/index.html:ro"]
    command: [sh, -c, "trap exit TERM; httpd -f -p 127.0.0.1:9000 -h /own & wait"]
volumes: {data: {}}
"#;

pub(super) fn a_compose_file_has_steps_sidecars_and_files(cluster: &Cluster) {
    let files = [
        ("compose.yaml", SHOP),
        ("Dockerfile", SITE),
        ("page", "one"),
        ("banner", "sale"),
        (".env", "FROM_FILE=file"),
    ];
    let directory = cluster.write("shop", &files);
    let (url, dev) = ("https://shop.test/", |line: &str| cluster.dev(&directory, line));
    let pods = |service: &str| {
        let all = cluster.kubectl("get pods -o name");
        Vec::from_iter(
            all.lines()
                .filter(|pod| pod.contains(service) && !pod.contains("step"))
                .map(str::to_owned),
        )
    };

    let shown = dev("deploy").expect_ok().err;
    let positions = ["first hook", "hook of 9", "migrating shell file"].map(|it| shown.find(it));
    assert!(positions[0].is_some() && positions.is_sorted(), "{shown}");
    cluster.wait_for_page("https://shop.test/banner", "sale");
    let (db, web) = (pods("shop-db"), pods("shop-web"));
    assert_eq!(cluster.kubectl(&format!("exec {} -- wget -qO- 127.0.0.1:9000", web[0])), "sale");
    let version = &cluster.dev_json("stack show shop")["spec"]["version"];
    assert_eq!(version["environment"], json!({"FROM_SHELL": "shell"}));

    cluster.write("shop", &[("page", "bad"), ("banner", "too early")]);
    let error = dev("deploy").expect_error();
    assert!(
        error.contains("pre-deploy command for web failed") && error.contains("  bad"),
        "{error}"
    );
    assert_eq!(pods("shop-web"), web);

    cluster.write("shop", &[("page", "two"), ("banner", "sale")]);
    cluster.without_a_failed_request(url, || drop(dev("deploy").expect_ok()));
    cluster.wait_for_page(url, "two");
    assert_eq!(pods("shop-db"), db);

    // The stack is an object, which any client can change.
    let patch = json!({"spec": {"version": {"files": {"banner": "closed"}}}}).to_string();
    cluster
        .world
        .kubectl("a", &["patch", "stack", "shop", "--type", "merge", "-p", &patch])
        .expect_ok();
    wait_until("the change is deployed", || {
        cluster.history("shop").pop().filter(|last| last == "Succeeded admin")
    });
    cluster.wait_for_page("https://shop.test/banner", "closed");

    cluster.remove("shop");
    assert!(cluster.root("volume ls -o json").contains("shop_data"));
}

pub(super) fn a_deployer_gets_no_more_than_the_role(cluster: &Cluster) {
    let directory = cluster.write("bank", &[("Dockerfile", SITE), ("page", "")]);
    let refused = |line: &str, why: &str| {
        let error = cluster.dev(&directory, line).expect_error();
        assert!(error.contains(why), "{error}");
    };
    refused("build --tag box:1", "dev cannot update images.pontoon.io");
    cluster.write(
        "bank",
        &[("compose.yaml", "services: {web: {build: {context: ., network: host}}}")],
    );
    refused("deploy", "may use the network host");

    // A service of another namespace, which looks like one of the stack.
    cluster.kubectl("create namespace bank");
    cluster.kubectl("-n bank create deployment vault --image box:1 --replicas 0");
    cluster.kubectl("-n bank label deployment vault com.docker.stack.namespace=bank");
    cluster.write("bank", &[("compose.yaml", "services: {web: {image: pontoon.local/hello}}")]);
    cluster.dev(&directory, "deploy").expect_ok();
    cluster.remove("bank");
    cluster.kubectl("-n bank get deployment vault");

    let file = cluster.path("eve.yaml");
    cluster.root(&format!("user add eve --role edit --file {}", file.display()));
    let as_eve = format!("deploy --kubeconfig {}", file.display());
    cluster.write("bank", &[("compose.yaml", "services: {web: {build: .}}")]);
    refused(&as_eve, "eve cannot create builds.pontoon.io");
    refused(&format!("{as_eve} --git https://git.test/bank"), "\"builds\"");

    let stack = json!({"apiVersion": "pontoon.io/v1", "kind": "Stack", "metadata": {"name": "thief"},
        "spec": {"git": {"url": "https://git.test/x", "secretName": "keys"}}});
    let manifest = cluster.write("thief", &[("stack.json", &stack.to_string())]).join("stack.json");
    let line = format!("--as dev create -f {}", manifest.display());
    let error = cluster.world.kubectl("a", &split_words(&line)).expect_error();
    assert!(error.contains("cannot get resource \"secrets\""), "{error}");
}

pub(super) fn a_new_leader_finishes_a_deployment(cluster: &Cluster) {
    let directory = cluster.write("relay", &[("Dockerfile", SITE), ("page", "baton")]);
    cluster.root("secrets-key rotate");

    // Each run of the step makes one connection.
    let runs = TcpListener::bind((cluster.own_address(), 0)).unwrap();
    runs.set_nonblocking(true).unwrap();
    let address = runs.local_addr().unwrap().to_string().replace(':', " ");
    let step = format!("timeout 1 nc {address}; sleep 5");
    let line = [
        "deploy",
        "--detach",
        "--host",
        "relay.test",
        "--pre-deploy",
        &step,
        directory.to_str().unwrap(),
    ];
    cluster.world.pontoon("a", &line).expect_ok();
    wait_until("the step runs", || runs.accept().ok());

    let other = cluster.replace_leader();
    wait_until("the deployment has succeeded", || {
        let stacks = cluster.world.json_or_null(other, &["stack", "ls"]);
        (stacks["stacks"][0]["state"] == "Succeeded").then_some(())
    });
    assert!(runs.accept().is_err(), "the step has run twice");
    cluster.wait_for_page("https://relay.test/", "baton");

    // The stack is still read after its key is gone.
    cluster.world.wait_for_nodes(other, NODES.len());
    cluster.root("secrets-key rotate");
    assert_eq!(cluster.history("relay"), ["Succeeded admin"]);
}
