//! The managers' registry, with `crane` and `skopeo`.

use std::fs;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::Cluster;
use crate::cluster::kubectl::clients::{DEADLINE, with_deadline};
use crate::cluster::kubectl::split_words;
use crate::harness::require;
use crate::world::{CommandOutput, run};

/// Runs a client that trusts the cluster's CA, with the logins of one user.
fn client(cluster: &Cluster, user: &str, line: &str) -> CommandOutput {
    let (words, directory) = (split_words(line), cluster.path(user));
    let mut command = Command::new(require(words[0]));
    command.args((words[0] == "skopeo").then_some("--insecure-policy")).args(&words[1..]);
    command
        .env("DOCKER_CONFIG", &directory)
        .env("REGISTRY_AUTH_FILE", directory.join("config.json"));
    command.env("SSL_CERT_FILE", cluster.path("ca.crt")).env("NO_PROXY", "*");

    let mut command = with_deadline(&command, DEADLINE);
    command.current_dir(cluster.path("base"));
    run(command)
}

/// Makes a service account with a role in the namespace `team`, and logs it in.
fn log_in(cluster: &Cluster, user: &str, role: &str, hosts: &[&str]) {
    cluster.kubectl(&format!("-n team create serviceaccount {user}"));
    cluster.kubectl(&format!(
        "-n team create rolebinding {user} --clusterrole {role} --serviceaccount team:{user}"
    ));
    let token = cluster.kubectl(&format!("-n team create token {user}"));

    cluster.write(user, &[]);
    for host in hosts {
        client(cluster, user, &format!("skopeo login -u {user} -p {} {host}", token.trim()))
            .expect_ok();
    }
}

pub(super) fn real_clients_push_and_pull_by_their_roles(cluster: &Cluster) {
    let ca = cluster
        .kubectl("config view --raw -o jsonpath={.clusters[0].cluster.certificate-authority-data}");
    fs::write(cluster.path("ca.crt"), STANDARD.decode(ca).unwrap()).unwrap();
    let [a, c] = ["a", "c"].map(|node| format!("{}:6443", cluster.world.address(node)));
    assert!(cluster.get("a", "https://a:6443/v2/", &[]).contains("the registry is off"));

    cluster.root("settings set registry=true");
    cluster.kubectl("create namespace team");
    log_in(cluster, "ci", "pontoon:image-pusher", &[&a, &c]);
    log_in(cluster, "reader", "pontoon:image-puller", &[&c]);
    log_in(cluster, "owner", "cluster-admin", &[&a]);
    let ci = |line: &str| client(cluster, "ci", line).expect_ok().out.trim().to_owned();

    cluster.root(&format!("image save box:1 --file {}", cluster.path("base/box.tar").display()));
    ci(&format!("skopeo copy docker-archive:box.tar docker://{a}/team/box:1"));
    ci(&format!("crane validate --remote {c}/team/box:1"));
    let shown =
        cluster.world.docker("b", &["run", "--rm", &format!("{a}/team/box:1"), "echo", "pushed"]);
    assert_eq!(shown.expect_ok().out, "pushed\n");
    // A node trusts the cluster's CA for this registry, so the certificate is not what fails.
    let missing = cluster.world.docker("b", &["pull", &format!("{a}/team/missing:1")]);
    let missing = missing.expect_error();
    assert!(!missing.contains("UnknownIssuer"), "{missing}");

    // Another repository gets the layers by mounts, and an index has a foreign platform.
    ci(&format!(
        "crane mutate {a}/team/box:1 --set-platform linux/riscv64 --tag {a}/team/box:other"
    ));
    ci(&format!("crane index append -m {a}/team/box:1 -m {a}/team/box:other -t {a}/team/all:1"));
    let digest = ci(&format!("crane digest {a}/team/all:1"));
    ci(&format!("skopeo copy --all --preserve-digests docker://{c}/team/all:1 dir:all"));
    ci(&format!("skopeo copy --all --preserve-digests dir:all docker://{c}/team/all:2"));
    assert_eq!(ci(&format!("crane digest {a}/team/all:2")), digest);
    ci(&format!("crane validate --remote {a}/team/all@{digest}"));
    assert_eq!(ci(&format!("crane catalog {c}")), "team/all\nteam/box");

    let tags =
        client(cluster, "reader", &format!("skopeo list-tags docker://{c}/team/box")).expect_ok();
    assert_eq!(serde_json::from_str::<Value>(&tags.out).unwrap()["Tags"], json!(["1", "other"]));
    let layer = ci(&format!("skopeo inspect --format {{{{.Layers}}}} docker://{a}/team/box:1"));
    let layer = layer.trim_matches(['[', ']']).split(' ').next().unwrap();
    for (user, line, why) in [
        ("reader", format!("crane tag {c}/team/box:1 2"), "DENIED"),
        ("ci", format!("crane copy {a}/team/box:1 {a}/other/box:1"), "403"),
        ("ci", format!("crane delete {a}/team/box:1"), "DENIED"),
        ("nobody", format!("crane manifest {a}/team/box:1"), "UNAUTHORIZED"),
        ("ci", format!("crane blob {a}/team/empty@{layer}"), "BLOB_UNKNOWN"),
    ] {
        let error = client(cluster, user, &line).expect_error();
        assert!(error.contains(why), "{line}: {error}");
    }

    let token = format!("ci:{}", cluster.kubectl("-n team create token ci").trim());
    // A manifest that arrives as a blob leads to no layer of another repository.
    let (manifest, to) =
        (ci(&format!("crane manifest {a}/team/box:1")), format!("https://{a}/v2/team/thief"));
    let entry =
        json!({"digest": ci(&format!("crane digest {a}/team/box:1")), "size": manifest.len()});
    let upload = format!("{to}/blobs/uploads/?digest={}", entry["digest"].as_str().unwrap());
    assert_eq!(cluster.get("a", &upload, &["-u", &token, "--data-binary", &manifest]), " 201");
    let index = json!({"schemaVersion": 2, "manifests": [entry]}).to_string();
    let answer = cluster.get(
        "a",
        &format!("{to}/manifests/1"),
        &["-X", "PUT", "-u", &token, "--data-binary", &index],
    );
    assert!(answer.contains("MANIFEST_BLOB_UNKNOWN"), "{answer}");

    let foreign = cluster.get(
        "a",
        "https://registry.test:6443/v2/team/box/blobs/uploads/",
        &["-X", "POST", "-u", &token],
    );
    assert!(foreign.contains("push to one of"), "{foreign}");

    client(cluster, "owner", &format!("skopeo delete docker://{a}/team/all:1")).expect_ok();
    assert_eq!(ci(&format!("crane catalog {c}")), "team/box");
}
