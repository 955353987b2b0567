//! Plans, their destructive changes, and the options that a stack keeps.

use serde_json::json;

use super::repository::Repository;
use super::{Cluster, assert_refused};
use crate::cluster::kubectl::split_words;
use crate::world::wait_until;

/// The stage `site` serves its build argument and its variables.
const DOCKERFILE: &str = "FROM box:1 AS site
ARG WORD
RUN mkdir /www; echo -n $WORD >/www/index.html
EXPOSE 80
CMD trap exit TERM; env >/www/env; httpd -f -h /www & wait
FROM site
RUN false
";

pub(super) fn options_stay_and_a_refusal_changes_nothing(cluster: &Cluster) {
    let directory = cluster.write("kiosk", &[("Dockerfile.live", DOCKERFILE), ("live.env", "A=1")]);
    let dev = |line: &str| cluster.dev(&directory, line);
    let options = "--dockerfile Dockerfile.live --target site --env-file live.env --volume a:/data";
    dev(&format!("deploy {options} --build-arg WORD=open --host kiosk.test")).expect_ok();
    cluster.wait_for_page("https://kiosk.test/", "open");
    let before = cluster.stack("kiosk")["spec"].clone();

    let plan = dev("deploy --dry-run").expect_ok().out;
    assert!(
        plan.contains("Dockerfile.live, live.env") && plan.contains("nothing changes"),
        "{plan}"
    );
    assert!(dev("deploy --dry-run --reset env-file").expect_ok().out.contains("remove variable A"));

    let other = "deploy --image pontoon.local/hello --port 8080 --env B=2";
    let takeover = format!("{other} --name kiosk --host other.test");
    assert_refused(dev(&takeover), &["take down kiosk.test", "--yes"]);
    assert_refused(dev(&format!("{other} --publish 80 --yes")), &["sites of other applications"]);
    let patch = json!({"spec": {"version": {"app": {"volumes": {"/data": "b"}}}}}).to_string();
    let patch = ["patch", "stack", "kiosk", "--type", "merge", "-p", &patch];
    assert_refused(cluster.world.kubectl("a", &patch), &["pontoon.io/accept: volume=kiosk_a"]);
    assert_eq!((&cluster.stack("kiosk")["spec"], cluster.state("hello")), (&before, json!(null)));

    assert_eq!(dev("stack stop kiosk").expect_ok().out, "kiosk is stopped (deployment 2)\n");
    cluster.wait_for_page("https://kiosk.test/", " 503");
    wait_until("the stopped stack has its domain", || {
        let status = cluster.stack("kiosk")["status"].take();
        (status["current"] == 2 && status["urls"][0] == "https://kiosk.test").then_some(())
    });
    dev("stack start kiosk").expect_ok();
    assert_refused(dev("rollback kiosk --to 2"), &["takes its sites offline", "--yes"]);
    cluster.wait_for_page("https://kiosk.test/env", "A=1");

    assert!(dev(&format!("{takeover} --yes")).expect_ok().out.contains("https://other.test"));
    cluster.remove("kiosk");
}

pub(super) fn only_the_newest_commit_that_changes_something_is_deployed(cluster: &Cluster) {
    let repository = Repository::new(&cluster.world, "gazette");
    let first = repository.push(&[("Dockerfile", DOCKERFILE)]);
    let (url, forge) = (&repository.url, repository.forge.display());
    let access = format!("--git {url} --git-ca {forge}/server.pem --git-token-file {forge}/token");
    let deploy = |options: &str| {
        cluster.world.pontoon("a", &split_words(&format!("deploy {access} --poll 1s {options}")))
    };
    let wait_for_log = |text: &str| {
        wait_until(&format!("the log has {text:?}"), || {
            cluster.root("stack logs gazette").contains(text).then_some(())
        });
    };

    let shown = deploy("--target site --host gazette.test").expect_ok().err;
    assert!(shown.contains("add    domain   gazette.test"), "{shown}");
    cluster.wait_for_page("https://gazette.test/env", &format!("PONTOON_COMMIT={first}"));
    wait_until("the stack is up to date", || {
        (cluster.state("gazette") == "Succeeded").then_some(())
    });

    repository.push(&[("Dockerfile", &DOCKERFILE.replace("mkdir /www", "sleep 3600"))]);
    wait_for_log("sleep 3600");
    repository.push(&[("Dockerfile", DOCKERFILE), ("README", "")]);
    wait_for_log("the commit changes nothing");

    assert_refused(deploy("--branch main --host staging.test"), &["take down gazette.test"]);
    assert_eq!(cluster.stack("gazette")["spec"]["git"]["branch"], json!(null));
    assert_eq!(cluster.history("gazette"), ["Succeeded git"]);

    assert_refused(deploy("--replicas 100000"), &["--replicas wasn't saved"]);
    assert_eq!(cluster.stack("gazette")["spec"]["git"]["app"]["replicas"], json!(null));
    a_checkout_needs_the_running_commit(cluster, &repository);
    cluster.remove("gazette");
}

fn a_checkout_needs_the_running_commit(cluster: &Cluster, repository: &Repository) {
    repository.git("tag v1");
    repository.git("clone . ../old");
    repository.push(&[("compose.yaml", "services: {db: {image: postgres}}"), ("news", "")]);
    let dev = |checkout: &str, options: &str| {
        cluster.dev(&repository.forge.join(checkout), &format!("deploy --name gazette {options}"))
    };
    cluster.root("stack unfollow gazette");

    std::fs::write(repository.forge.join("work/draft"), "").unwrap();
    let shown = dev("work", "").expect_ok().err;
    assert!(shown.contains("ignoring compose.yaml"), "{shown}");
    let history = cluster.dev_json("stack history gazette");
    assert_eq!(history["deployments"][2]["hasUncommittedChanges"], true);

    let refusal = dev("old", "").expect_error();
    assert!(refusal.contains("(\"change\"), which dev deployed to gazette"), "{refusal}");
    assert!(!refusal.contains("building"), "{refusal}");

    repository.git("clone --no-local --depth 1 --branch v1 . ../shallow");
    assert!(dev("shallow", "--dry-run").expect_ok().err.contains("too little history"));
    repository.git("-C ../old fetch");
    repository.git("-C ../old checkout v1");
    assert!(dev("old", "--dry-run").expect_ok().err.contains("this tag is older than commit"));
}
