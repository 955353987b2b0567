//! nginx, Miniflux and PostgreSQL. The data is a category of feeds.

use super::installation::{Form, Installation, PASSWORD, request};
use super::{Application, Part, cluster_for, keeps_its_data, previews, templates};
use crate::harness::scenario;
use crate::world::{World, wait_until};

const FEEDS: Application = Application {
    name: "feeds",
    parts: &[
        Part { service: "proxy", workload: "deployment/feeds-proxy", image: "nginx:1.30" },
        Part { service: "app", workload: "deployment/feeds-app", image: "miniflux/miniflux:2.3.3" },
        Part { service: "db", workload: "feeds-db-0", image: "postgres:17" },
    ],
    settings: ["server_tokens off", "server_tokens on"],
    write,
    read,
};

scenario!(keeps_its_data: || cluster_for(&FEEDS) => [
    with_pontoon_deploy,
    with_docker_compose,
    with_kubectl,
    templates::postgres,
    previews::a_branch_gets_a_copy_of_the_rows_and_leaves_nothing,
]);

fn with_docker_compose(world: &World) {
    keeps_its_data(world, &FEEDS, Form::DockerCompose).down();
}

fn with_pontoon_deploy(world: &World) {
    keeps_its_data(world, &FEEDS, Form::PontoonDeploy).down();
}

fn with_kubectl(world: &World) {
    let [db, admin] =
        ["db", "admin"].map(|key| format!("--from-literal={key}-password={PASSWORD}"));
    world.kubectl("a", &["create", "secret", "generic", "feeds", &db, &admin]).expect_ok();
    keeps_its_data(world, &FEEDS, Form::Kubectl);
}

/// A request for the administrator's categories.
fn categories(feeds: &Installation, options: &[&str]) -> Option<(String, String)> {
    let url = format!("{}/v1/categories", feeds.url(8080, 30080));
    request(&url, &[&["--user", &format!("admin:{PASSWORD}")], options].concat())
}

fn write(feeds: &Installation) {
    wait_until("Miniflux answers through nginx", || categories(feeds, &[]));
    // Another copy of nginx may still be starting.
    wait_until("the category is created", || {
        categories(feeds, &["--data", r#"{"title":"Boats"}"#])
    });
}

fn read(feeds: &Installation) -> Option<String> {
    let (head, _) = categories(feeds, &[]).filter(|(_, list)| list.contains("Boats"))?;
    let shows_version = head.contains("Server: nginx/");
    Some(FEEDS.settings[usize::from(shows_version)].to_owned())
}
