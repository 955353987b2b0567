//! `image`, `node label`, `domain`, `ingress` and `policy` from the laptop.

use std::fs::File;
use std::process::Command;

use serde_json::{Value, json};

use super::{Laptop, OWNER};
use crate::harness::require;
use crate::world::{CommandOutput, run, wait_until};

fn parsed(output: CommandOutput) -> Value {
    serde_json::from_str(&output.expect_ok().out).unwrap()
}

#[track_caller]
fn assert_refused(output: CommandOutput, reason: &str) {
    let error = output.expect_error();
    assert!(error.contains(reason), "{error}");
}

pub(super) fn images_are_loaded_from_a_pipe_by_administrators(laptop: &Laptop) {
    laptop.pontoon("image tag box:1 piped:1").expect_ok();
    laptop.pontoon("image save piped:1 --file ../piped.tar").expect_ok();
    laptop.pontoon("image rm piped:1 --dry-run").expect_ok();
    assert_refused(laptop.pontoon("image rm piped:1"), "add --yes");
    laptop.pontoon("image rm piped:1 --yes").expect_ok();
    assert!(!laptop.pontoon("image ls").expect_ok().out.contains("piped:1"));

    let mut load = laptop.command(OWNER, "image load -");
    let loaded = load.stdin(File::open(laptop.path("piped.tar")).unwrap()).output().unwrap();
    assert!(loaded.status.success(), "{loaded:?}");
    assert!(laptop.pontoon("image ls").expect_ok().out.contains("piped:1"));

    let editor = |line: &str| laptop.pontoon_as("editor", line);
    editor("login root@my-server --role admin --namespace default").expect_ok();
    for line in ["image ls", "image tag box:1 piped:1", "image rm piped:1 --yes"] {
        assert_refused(editor(line), "cluster-admin");
    }
    laptop.pontoon("image rm piped:1 --yes").expect_ok();
}

pub(super) fn a_label_is_kept_or_refused(laptop: &Laptop) {
    const WORKER: &str = "node-role.kubernetes.io/worker";
    let labels = |changes: &str| {
        parsed(laptop.pontoon(&format!("node label a {changes} -o json")))["labels"].take()
    };
    assert_eq!(labels(&format!("rack=one {WORKER}=true"))["rack"], "one");
    assert_refused(laptop.pontoon("node label a kubernetes.io/os=plan9"), "describes the server");
    let unmanage = "node label a node-role.kubernetes.io/control-plane-";
    assert_refused(laptop.pontoon(unmanage), "pontoon node demote a");
    assert_refused(laptop.pontoon("node demote a --dry-run"), "the only manager");

    laptop.pontoon("node drain a --dry-run").expect_ok();
    assert_eq!(parsed(laptop.pontoon("node ls -o json"))["nodes"][0]["availability"], "Active");
    assert_eq!(labels("rack-")[WORKER], "true");
    let last = labels(&format!("{WORKER}-"));
    assert!(last["rack"].is_null() && last[WORKER].is_null(), "{last}");
}

/// Writes `../NAME.crt` and `../NAME.key`.
fn write_certificate(laptop: &Laptop, name: &str) {
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    laptop.write(&format!("../{name}.crt"), &made.cert.pem());
    laptop.write(&format!("../{name}.key"), &made.signing_key.serialize_pem());
}

/// Whether `own.test` is served with the certificate from [`write_certificate`].
fn serves_own_certificate(laptop: &Laptop) -> bool {
    let mut curl = Command::new(require("curl"));
    curl.args(["-sS", "--noproxy", "*", "--max-time", "10", "--resolve"]);
    curl.arg(format!("own.test:443:{}", laptop.world.address("a")));
    curl.arg("--cacert").arg(laptop.path("own.test.crt")).arg("https://own.test/");
    run(curl).ok
}

pub(super) fn a_deployer_brings_a_certificate_for_their_own_domain_only(laptop: &Laptop) {
    laptop.close_port(6443);
    laptop.world.api_create("a", "/api/v1/namespaces", &json!({"metadata": {"name": "neighbors"}}));
    let dev = |line: &str| laptop.pontoon_as("certified", line);
    let neighbor = |line: &str| laptop.pontoon_as("neighbor", line);
    dev("login root@my-server --role pontoon:deployer --namespace default").expect_ok();
    neighbor("login root@my-server --role admin --namespace neighbors").expect_ok();
    dev("deploy --image pontoon.local/hello --port 8080 --name own --host own.test").expect_ok();
    let certificate =
        || parsed(dev("domain ls --stack own -o json"))["domains"][0]["certificate"].take();
    wait_until("there is a certificate", || (certificate()["automatic"] == true).then_some(()));

    write_certificate(laptop, "own.test");
    write_certificate(laptop, "other.test");
    let upload = |cert: &str, key: &str| {
        format!("domain cert own.test --cert ../{cert}.test.crt --key ../{key}.test.key")
    };
    assert_refused(dev(&upload("own", "other")), "is not the key");
    assert_refused(dev(&upload("other", "other")), "must cover own.test");
    assert_refused(neighbor(&upload("own", "own")), "isn't one of your HTTPS domains");
    assert!(!neighbor("domain ls -A").expect_ok().out.contains("own.test"));
    dev(&format!("{} --dry-run", upload("own", "own"))).expect_ok();
    assert_eq!(certificate()["automatic"], true);

    dev(&upload("own", "own")).expect_ok();
    let all = parsed(dev("domain ls -A -o json"));
    let own = all["domains"].as_array().unwrap().iter().find(|one| one["host"] == "own.test");
    let own = own.unwrap();
    assert_eq!((&own["stack"], &own["service"]), (&json!("own"), &json!("own_web")), "{own}");
    assert_eq!(own["certificate"]["automatic"], false);
    wait_until("it is served", || serves_own_certificate(laptop).then_some(()));
    requests_and_policies_follow_the_roles(laptop);

    assert_refused(dev("domain cert own.test --automatic"), "add --yes");
    dev("domain cert own.test --automatic --yes").expect_ok();
    wait_until("it is automatic", || (certificate()["automatic"] == true).then_some(()));
    dev("stack rm own").expect_ok();
}

fn requests_and_policies_follow_the_roles(laptop: &Laptop) {
    assert!(laptop.pontoon("ingress ls").expect_ok().out.contains("(your own)"));
    wait_until("the request is logged", || {
        let log = laptop.pontoon("ingress logs own.test").expect_ok().out;
        log.contains(" GET own.test/ ").then_some(())
    });
    assert_refused(laptop.pontoon_as("neighbor", "ingress logs"), "in all namespaces");

    let answer = parsed(laptop.pontoon("policy explain 192.0.2.7 own_web --port 8080 -o json"));
    assert_eq!(answer["allowed"], true);
    let line =
        format!("policy explain 192.0.2.7 {} --port 8080", answer["server"].as_str().unwrap());
    assert_refused(laptop.pontoon_as("neighbor", &line), "cannot list pods");
}
