//! A stack that follows a private repository.

use serde_json::Value;

use super::repository::Repository;
use super::{Cluster, SITE};
use crate::cluster::kubectl::split_words;
use crate::world::{CURL_FOR_REFUSAL, wait_until};

const URL: &str = "https://news.test/";
const COMPOSE: &str = "services:
  web:
    build: .
    x-ports: ['news.test:8080/https']
    deploy: {replicas: 3}
";

fn wait_for_state(cluster: &Cluster, wanted: &str, latest: u32) -> Value {
    wait_until(&format!("the stack is {wanted}"), || {
        let stack = cluster.dev_json("stack ls")["stacks"][0].take();
        (stack["state"] == wanted && stack["latest"] == latest).then_some(stack)
    })
}

pub(super) fn a_push_changes_the_site_without_a_failed_request(cluster: &Cluster) {
    let repository = Repository::new(&cluster.world, "news");
    repository.push(&[("compose.yaml", COMPOSE), ("Dockerfile", SITE), ("page", "first")]);
    let forge = &repository.forge;
    let deploy = format!("deploy --git {} --git-ca {}/server.pem", repository.url, forge.display());
    let root = |line: &str| cluster.world.pontoon("c", &split_words(line));

    let error = root(&deploy).expect_error();
    assert!(error.contains("needs credentials"), "{error}");
    let shown =
        root(&format!("{deploy} --git-token-file {}/token --poll 1s --webhook", forge.display()))
            .expect_ok();
    assert!(shown.out.contains("runs at https://news.test"), "{}", shown.out);
    cluster.wait_for_page(URL, "first");
    let nodes = cluster
        .kubectl("get pods -l pontoon.io/docker-service -o jsonpath={.items[*].spec.nodeName}");
    assert!(super::NODES.iter().all(|node| nodes.contains(node)), "{nodes}");

    assert!(
        root(&format!("{deploy} --replicas 1")).expect_error().contains("without a Compose file")
    );

    // The pushes below still need the stored token.
    std::fs::write(forge.join("typo"), "wrong-token").unwrap();
    let error = root(&format!("{deploy} --git-token-file {}/typo", forge.display())).expect_error();
    assert!(error.contains("weren't saved") && error.contains("not accepted"), "{error}");

    let wait_for = |wanted: &str, latest: u32| wait_for_state(cluster, wanted, latest);
    let pods = || cluster.kubectl("get pods -o name");
    let answers = cluster.without_a_failed_request(URL, || {
        let commit = repository.push(&[("page", "second")]);
        wait_for("Succeeded", 2);
        cluster.wait_for_page(URL, "second");
        assert_eq!(cluster.dev_json("stack history news")["deployments"][1]["commit"], commit);

        let before = wait_until("the old tasks are gone", || {
            Some(pods()).filter(|all| all.lines().count() == 3)
        });
        repository
            .push(&[("page", "broken"), ("Dockerfile", &format!("{SITE}RUN echo no ink; false"))]);
        wait_for("BuildFailed", 2);
        assert!(root("stack logs news").expect_ok().out.contains("\nno ink\n"));
        assert!(root("status").expect_ok().out.contains("pontoon stack logs news"));

        repository.push(&[("Dockerfile", &format!("{SITE}CMD echo no paper; exit 3"))]);
        let problem = wait_for("RolledBack", 3)["problems"][0].to_string();
        assert!(problem.contains("non-zero exit (3)"), "{problem}");
        wait_until("the same tasks run", || (pods() == before).then_some(()));
    });
    assert!(answers.iter().all(|answer| !answer.contains("broken")));

    // Small changes apply to the running version, and are kept after the next commit.
    root("scale --stack news web=2").expect_ok();
    root(&format!("{deploy} --poll 0 --detach")).expect_ok();
    wait_for("RolledBack", 5);
    let set = root("env set --stack news EDITION=early").expect_ok().err;
    assert!(set.contains("deployment 5 failed, and isn't tried again"), "{set}");

    repository.push(&[("Dockerfile", SITE), ("page", "third")]);
    let secret =
        shown.err.lines().find_map(|line| line.strip_prefix("secret of the webhook: ")).unwrap();
    let hook = |port: u16, secret: &str| {
        let options =
            [CURL_FOR_REFUSAL, "--data", "{}", "--header", &format!("X-Gitlab-Token: {secret}")];
        cluster.get("b", &format!("https://hooks.test:{port}/hooks/git/news"), &options)
    };
    assert!(hook(6443, "guess").ends_with(" 401"));
    assert!(hook(6444, secret).ends_with(" 200"));
    wait_for("Succeeded", 7);
    cluster.wait_for_page(URL, "third");
    wait_until("two replicas run", || (pods().lines().count() == 2).then_some(()));

    // A rollback lasts, although the branch is ahead.
    root("rollback news").expect_ok();
    assert!(hook(6443, secret).ends_with(" 200"));
    root("env set --stack news EDITION=late").expect_ok();
    cluster.wait_for_page(URL, "second");
    assert_eq!(
        cluster.history("news")[6..],
        ["Succeeded git", "Succeeded admin to 6", "Succeeded admin"]
    );
    cluster.remove("news");
}
