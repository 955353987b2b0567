//! A directory without a Dockerfile.

use super::Cluster;
use crate::harness::skip;
use crate::world::wait_until;

pub(super) fn a_static_site_publishes_no_private_file(cluster: &Cluster) {
    let Ok(archives) = std::env::var("PONTOON_IMAGES") else {
        skip("the images are missing: `cargo xtask test` makes them, or PONTOON_IMAGES names them")
    };
    cluster.root(&format!("image load {archives}/nginx.tar"));
    cluster.root("image tag nginx:1.30 nginx:stable-alpine");
    cluster.write("leaflet/.git", &[("config", "")]);
    let files = [
        ("index.html", "hello"),
        (".dockerignore", "!.env\n!.git\n"),
        (".env", "A=1"),
        ("variables", "PORT=3000"),
    ];
    let directory = cluster.write("leaflet", &files);

    cluster.dev(&directory, "deploy --host leaflet.example.com --env-file variables").expect_ok();
    cluster.wait_for_page("https://leaflet.example.com/", "hello 200");
    let build = &cluster.stack("leaflet")["spec"]["version"]["builds"]["web"];
    assert_eq!(build["recipe"], "static");
    assert_eq!(build["recipeRevision"], 2);

    let task = cluster.task("default", "leaflet_web");
    assert_eq!(cluster.kubectl(&format!("exec {task} -- ls -A /site")).trim(), "index.html");
    wait_until("the node knows that the app starts fresh", || {
        cluster.kubectl(&format!("get pod {task} -o json")).contains("startsFresh").then_some(())
    });
    cluster.remove("leaflet");
}
