//! What the commits of a followed branch get.

use pontoon_model::grant;

use super::reaches::{FILES, HARMLESS, OF_NODES, OF_OTHERS, OF_THE_PUBLIC};
use super::{ADVICE, attempts, build_of_root, grants, host_dir, joined, needs_of, strings};
use crate::cluster::deploy::repository::Repository;
use crate::cluster::deploy::{Cluster, assert_refused};
use crate::world::{CURL_FOR_REFUSAL, text, wait_until};

/// The service that all commits have.
const FIRST: &str = "services: {first: {image: 'box:1', scale: 0, cap_add: [IPC_LOCK]}}";

pub(in crate::cluster::deploy) fn a_commit_waits_for_approval(cluster: &Cluster) {
    let [harmless, public, of_others, of_nodes] =
        attempts(cluster, [HARMLESS, OF_THE_PUBLIC, OF_OTHERS, OF_NODES]);
    wait_until("the deployer's stack is gone", || cluster.stack("inn").is_null().then_some(()));
    let repository = Repository::new(&cluster.world, "inn");
    let secret = cluster.write("hook", &[("secret", "of-the-forge")]).join("secret");
    let push = |file: &str| {
        let commit = repository.push(&[("compose.yaml", &format!("{FIRST}\n---\n{file}"))]);
        let options =
            [CURL_FOR_REFUSAL, "--data", "{}", "--header", "X-Gitlab-Token: of-the-forge"];
        let answer = cluster.get("b", "https://hooks.test:6443/hooks/git/inn", &options);
        assert!(answer.ends_with(" 200"), "{answer}");
        wait_until("the leader has read the commit", || {
            let git = cluster.stack("inn")["status"]["git"].take();
            (git["commit"] == commit && git["isBuilding"] == false).then_some(git)
        })
    };

    // The first commit gets what root holds, and later ones keep that.
    repository.push(&[&FILES[..], &[("compose.yaml", FIRST)]].concat());
    let follow = format!("deploy {} --poll 0", repository.options());
    cluster.root(&format!("{follow} --webhook-secret-file {}", secret.display()));
    assert_eq!(grants(cluster, "inn"), ["capability=IPC_LOCK".to_owned()].into());

    // The leader reads neither its own files for a commit, nor another stack's build.
    let of_leader = format!("{}/index.html", host_dir(cluster));
    let git = push(&format!("services: {{first: {{env_file: {of_leader}}}}}"));
    assert!(text(&git["buildError"]).contains(&format!("{of_leader} is missing")), "{git}");
    let from_root = format!("dockerfile_inline: 'FROM {}'", build_of_root(cluster));
    let git = push(&format!("services: {{first: {{build: {{{from_root}}}}}}}"));
    assert!(git.to_string().contains("image=stack.local/inn_safe/db"), "{git}");

    let git = push(&joined(harmless.iter().chain(&public)));
    assert_eq!(strings(&git["needs"]), needs_of(&public), "{git}");
    assert_eq!(cluster.state("inn"), "AwaitingApproval");
    assert_eq!(cluster.docker("stack services inn --format {{.Name}}"), "inn_first\n");
    let command = command_that_approves(cluster);
    assert_refused(cluster.dev(&repository.forge, &command), &["capability=IPC_LOCK"]);
    cluster.root(&command);

    let git = push(&joined(of_others.iter().chain(&of_nodes)));
    let mut needs = strings(&git["needs"]);
    let command = format!("stack grant inn {}", grant::arguments(&needs));
    // The rows with the options of a site have domains, too.
    needs.retain(|need| !need.starts_with("domain="));
    assert_eq!(needs, &needs_of(&of_others) | &needs_of(&of_nodes), "{git}");
    cluster.root(&command);
    assert_eq!(cluster.history("inn"), ["Succeeded git"; 3]);
}

/// The arguments of the command in the problem of `inn`.
fn command_that_approves(cluster: &Cluster) -> String {
    wait_until("the commit is a problem", || {
        let problems = cluster.world.pontoon("a", &["problems"]).out;
        let (_, rest) = problems.split_once(&format!("{ADVICE} inn "))?;
        let grants = rest.split_once('`')?.0;
        // For a moment, the problem can still be that of the previous commit.
        let is_current = !grants.contains("image=stack.local/inn_safe/db");
        is_current.then(|| format!("stack grant inn {grants}"))
    })
}
