//! `pontoon build` and `pontoon compose up --build`.

use super::Cluster;
use crate::world::wait_until;

pub(super) fn build_needs_no_docker(cluster: &Cluster) {
    let dockerfile = "FROM box:1\nARG WORD\nCOPY . /app\nRUN --mount=type=secret,id=key echo $WORD $(wc -c </run/secrets/key) >/said";
    let files = [("a/b", "text"), ("key", "four"), (".dockerignore", "key\n.*\nDockerfile")];
    let context = cluster.context("tool", dockerfile, &files);
    let (directory, secret) =
        (context.to_str().unwrap(), format!("id=key,src={}/key", context.display()));
    let build = || {
        cluster
            .world
            .pontoon("a", &["build", directory, "--build-arg", "WORD=so", "--secret", &secret])
    };

    let (first, second) = (build().expect_ok(), build().expect_ok());
    assert!(
        first.out.starts_with("built tool:local (") && first.out == second.out,
        "{}",
        second.out
    );
    assert_eq!(
        (first.err.matches("(cached)").count(), second.err.matches("(cached)").count()),
        (0, 2)
    );
    assert_eq!(cluster.shell("tool:local", "cat /said; find /app -type f"), "so 4\n/app/a/b");

    cluster.context("tool", "FROM box:1\nRUN echo the reason; false", &[]);
    let error = build().expect_error();
    assert!(error.contains("the reason\n") && error.contains("Dockerfile, line 2"), "{error}");
}

pub(super) fn compose_replaces_what_has_changed(cluster: &Cluster) {
    let compose = "services:
  web: {build: web, stop_grace_period: 0s, deploy: {update_config: {monitor: 1ms}}}
  api: {build: {dockerfile_inline: \"FROM box:1\\nCMD exec sleep 900\"}, stop_grace_period: 0s}";
    let up = |page: &str, options: &[&str]| {
        let files = [
            ("compose.yaml", compose),
            ("web/Dockerfile", "FROM box:1\nCOPY page /\nCMD cat /page; exec sleep 900"),
            ("web/page", page),
        ];
        let file = cluster.context("site", "", &files).join("compose.yaml");
        cluster
            .world
            .pontoon("a", &[&["compose", "--file", file.to_str().unwrap(), "up"], options].concat())
    };
    let task = |service: &str| {
        cluster.docker(&format!("service ps --quiet --filter desired-state=running site_{service}"))
    };
    let shows = |page: &str| {
        wait_until("the task has the page", || {
            cluster
                .docker(&format!("service logs --raw {}", task("web")))
                .contains(page)
                .then_some(())
        });
    };

    // Missing images are built without the option, and only those.
    up("one\n", &[]).expect_ok();
    let (web, api) = (task("web"), task("api"));
    up("two\n", &[]).expect_ok();
    assert_eq!(task("web"), web);
    shows("one");

    for page in ["two\n", "three\n", "four\n"] {
        up(page, &["--build"]).expect_ok();
        shows(page.trim());
    }
    assert_eq!(task("api"), api);
    let tags = cluster.docker("image ls --format {{.Tag}} site-web");
    assert!(tags.matches("build-").count() < 4, "{tags}");

    // A build that is not deployed changes nothing.
    let running = task("web");
    cluster.docker("tag box:1 site-web");
    up("four\n", &[]).expect_ok();
    assert_eq!(task("web"), running);

    cluster.docker("service rollback site_web");
    shows("three");
    cluster.docker("stack rm site");
}
