//! `pontoon build`.

use super::Cluster;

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
