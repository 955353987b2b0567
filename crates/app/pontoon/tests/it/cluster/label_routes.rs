//! The short ways to an Ingress: the label of a Docker service, `x-ports` and Traefik's labels.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::kubectl::split_words;
use crate::harness::{require, scenario};
use crate::workload::{Exposure, Workload};
use crate::world::{CommandOutput, World, cluster_of_managers, run, text, wait_until};

const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
const SERVICES: &str = "/api/v1/namespaces/default/services";

scenario!(one_node: set_up => [
    a_label_comes_and_goes_without_new_tasks,
    x_ports_end_with_their_stack,
    service_rm_removes_only_its_own_ingress,
    a_wrong_port_of_a_label_is_a_problem,
    traefiks_labels_open_and_close_routes,
    labels_protect_and_tune_a_site,
]);

fn set_up() -> Option<World> {
    require("curl");
    require("docker");
    cluster_of_managers(&["a"])
}

fn docker(world: &World, line: &str) -> String {
    world.docker("a", &split_words(line)).expect_ok().out
}

fn pontoon(world: &World, line: &str) -> CommandOutput {
    world.pontoon("a", &split_words(line))
}

fn list(world: &World, path: &str) -> Vec<Value> {
    world.api_get("a", path).unwrap()["items"].as_array().unwrap().clone()
}

/// The hosts of all Ingresses, sorted.
fn hosts(world: &World) -> Vec<String> {
    let ingresses = list(world, INGRESSES);
    let rules = ingresses.iter().flat_map(|ingress| ingress["spec"]["rules"].as_array().unwrap());
    let mut hosts: Vec<String> = rules.map(|rule| text(&rule["host"])).collect();
    hosts.sort();
    hosts
}

fn wait_for_hosts(world: &World, expected: &[&str]) {
    wait_until(&format!("the hosts are {expected:?}"), || (hosts(world) == expected).then_some(()));
}

/// What curl prints.
fn curl(world: &World, arguments: &[&str]) -> String {
    let mut curl = Command::new(require("curl"));
    curl.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "10"]);
    curl.args(["--connect-to", &format!("::{}:", world.address("a"))]);
    curl.args(arguments);
    run(curl).out
}

/// The status of the response to a URL, and for 200 the path that the pod has seen.
fn answer(world: &World, url: &str) -> String {
    let response = curl(world, &["--write-out", "|%{http_code}", url]);
    let (body, status) = response.rsplit_once('|').unwrap_or_default();
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    body["path"].as_str().map_or(status.to_owned(), |path| format!("{status} {path}"))
}

fn wait_for_answers(world: &World, expected: &[(&str, &str)]) {
    for (url, expected) in expected {
        wait_until(&format!("{url} gives {expected}"), || {
            (answer(world, url) == *expected).then_some(())
        });
    }
}

fn wait_until_nothing_is_left(world: &World) {
    wait_for_hosts(world, &[]);
    wait_until("only the API has a Service", || (list(world, SERVICES).len() == 1).then_some(()));
}

fn a_label_comes_and_goes_without_new_tasks(world: &World) {
    let label = "pontoon.io/ingress=blog.test:8080";
    docker(
        world,
        &format!("service create --detach --name blog --label {label} pontoon.local/hello"),
    );
    wait_for_answers(world, &[("https://blog.test/", "200 /"), ("http://blog.test/", "308")]);
    let tasks = || docker(world, "service ps --quiet blog");
    let before = tasks();
    assert_eq!(docker(world, "service ls --format {{.Name}}"), "blog\n");

    let routes = "blog.test/api:8080,plain.test:8080/http";
    docker(world, &format!("service update --detach --label-add pontoon.io/ingress={routes} blog"));
    let expected = [
        ("http://plain.test/", "200 /"),
        ("https://blog.test/", "404"),
        ("https://blog.test/api/x", "200 /api/x"),
    ];
    wait_for_answers(world, &expected);
    let shown: Value = serde_json::from_str(&docker(world, "service inspect blog")).unwrap();
    assert_eq!(shown[0]["Spec"]["Labels"], json!({"pontoon.io/ingress": routes}));
    assert_eq!(shown[0]["Spec"]["EndpointSpec"]["Mode"], "vip");

    docker(world, "service rollback --detach blog");
    wait_for_hosts(world, &["blog.test"]);
    docker(world, "service update --detach --label-rm pontoon.io/ingress blog");
    wait_until_nothing_is_left(world);
    assert_eq!(tasks(), before);
    docker(world, "service rm blog");
}

/// The tasks are in an internal network alone, which only the proxy enters.
fn x_ports_end_with_their_stack(world: &World) {
    let directory = world.machine_dir("a").join("shop");
    let project = "name: shop
services:
  web: {image: pontoon.local/hello, x-ports: ['shop.test:8080/https']}
networks:
  default: {internal: true}";
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("compose.yaml"), project).unwrap();
    pontoon(world, &format!("deploy --no-site-check {}", directory.display())).expect_ok();
    wait_for_answers(world, &[("https://shop.test/", "200 /")]);
    pontoon(world, "stack rm shop").expect_ok();
    wait_until_nothing_is_left(world);
}

fn service_rm_removes_only_its_own_ingress(world: &World) {
    let site = Workload::hello().port(80, 8080);
    world.run_app("a", "site", &site.exposed(Exposure::Host("site.test")));
    wait_for_answers(world, &[("https://site.test/", "200 /")]);
    pontoon(world, "service rm site").expect_ok();
    assert!(hosts(world).is_empty());

    // Somebody else's Ingress has the name.
    let other = json!({"metadata": {"name": "site"}, "spec": {"rules": [{"host": "other.test"}]}});
    world.api_create("a", INGRESSES, &other);
    world.run_app("a", "site", &site);
    pontoon(world, "service rm site").expect_ok();
    assert_eq!(hosts(world), ["other.test"]);
    world.api_request("a", "DELETE", &format!("{INGRESSES}/site"), &Value::Null).unwrap();
}

fn a_wrong_port_of_a_label_is_a_problem(world: &World) {
    let label = "pontoon.io/ingress=wrong.test:3000,right.test:8080";
    docker(world, &format!("service create -d --name port --label {label} pontoon.local/hello"));
    let listed = wait_until("the list names the port", || {
        let listed = pontoon(world, "ingress ls").expect_ok().out;
        listed.contains("does not listen on port 3000, but on 8080").then_some(listed)
    });
    let mut problems = listed.lines().filter(|line| line.contains("does not listen"));
    assert!(problems.all(|line| line.starts_with("wrong.test: ")), "{listed}");
    docker(world, "service rm port");
    wait_until_nothing_is_left(world);
}

const TRAEFIK_STACK: &str = "services:
  web:
    image: pontoon.local/hello
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.services.web.loadbalancer.server.port=8080
        - traefik.http.routers.plain.rule=Host(`old.test`)
        - traefik.http.routers.plain.entrypoints=web
        - traefik.http.routers.plain.middlewares=redirect-to-https@file
        - traefik.http.routers.secure.rule=Host(`old.test`)
        - traefik.http.routers.secure.tls.certresolver=letsencrypt
        - traefik.http.routers.admin.rule=Host(`old.test`) && PathPrefix(`/api/x`)
        - traefik.http.routers.admin.tls=true
        - traefik.http.routers.admin.middlewares=auth@file
        - traefik.http.routers.api.rule=Host(`old.test`) && (PathPrefix(`/api`) || Path(`/one`))
        - traefik.http.routers.api.tls=true
        - traefik.http.routers.api.middlewares=strip,add
        - traefik.http.middlewares.strip.stripprefix.prefixes=/api
        - traefik.http.middlewares.add.addprefix.prefix=/v1
        - traefik.http.routers.office.rule=Host(`office.test`)
        - traefik.http.routers.office.middlewares=office
        - traefik.http.middlewares.office.ipallowlist.sourcerange=192.0.2.0/24
        - traefik.http.routers.everybody.rule=Host(`everybody.test`)
        - traefik.http.routers.everybody.middlewares=everybody
        - traefik.http.middlewares.everybody.ipallowlist.sourcerange=192.0.2.1,0.0.0.0/0";

fn traefiks_labels_open_and_close_routes(world: &World) {
    let file = world.machine_dir("a").join("stack.yaml");
    fs::write(&file, TRAEFIK_STACK).unwrap();
    docker(
        world,
        &format!("stack deploy --detach --resolve-image=never -c {} old", file.display()),
    );
    assert!(hosts(world).is_empty());
    let hint = "ingress-traefik-labels=true";
    wait_until("the list of hosts names the setting", || {
        pontoon(world, "ingress ls").out.contains(hint).then_some(())
    });
    wait_until("an event names the setting", || {
        let events = list(world, "/api/v1/namespaces/default/events");
        events.iter().any(|event| text(&event["message"]).contains(hint)).then_some(())
    });
    pontoon(world, "settings set ingress-traefik-labels=true").expect_ok();
    let expected = [
        ("https://old.test/", "200 /"),
        ("http://old.test/", "308"),
        ("https://old.test/api", "200 /v1/"),
        ("https://old.test/api/a/b?c=d", "200 /v1/a/b?c=d"),
        ("https://old.test/apiary", "200 /v1/ary"),
        ("https://old.test/one", "200 /v1/one"),
        ("https://old.test/one/two", "200 /one/two"),
        ("https://old.test/api/x.php", "503"),
        ("http://everybody.test/", "200 /"),
        ("http://office.test/", "403"),
    ];
    wait_for_answers(world, &expected);
    wait_until("an event says why a route is closed", || {
        let events = list(world, "/api/v1/namespaces/default/events");
        events.iter().any(|event| text(&event["message"]).contains("auth@file")).then_some(())
    });
    pontoon(world, "settings unset ingress-traefik-labels").expect_ok();
    wait_for_hosts(world, &[]);
    docker(world, "stack rm old");
}

/// `login` admits every request. Only the proxy enters the network.
const TUNED_STACK: &str = "services:
  web:
    image: pontoon.local/hello
    deploy:
      labels:
        pontoon.io/ingress: tuned.test:8080
        ingress.pontoon.io/basic-auth: ann:$$apr1$$saltsalt$$Sc9gzqsLIvcjoTFi00qPP/
        ingress.pontoon.io/compress: gzip
        ingress.pontoon.io/compress-min-size: '1'
        ingress.pontoon.io/error-service: http://login:8080/{status}.html
        ingress.pontoon.io/error-statuses: '401'
        traefik.enable: 'true'
        traefik.http.services.web.loadbalancer.server.port: '8080'
        traefik.http.routers.sso.rule: Host(`sso.test`)
        traefik.http.routers.sso.tls: 'true'
        traefik.http.routers.sso.middlewares: sso@swarm,hsts
        traefik.http.middlewares.hsts.headers.stsSeconds: '60'
  login:
    image: pontoon.local/hello
    deploy:
      labels:
        traefik.enable: 'true'
        traefik.http.middlewares.sso.forwardauth.address: http://login:8080/verify
        traefik.http.middlewares.sso.forwardauth.authResponseHeaders: Content-Type
networks:
  default: {internal: true}";

fn labels_protect_and_tune_a_site(world: &World) {
    let file = world.machine_dir("a").join("tuned.yaml");
    fs::write(&file, TUNED_STACK).unwrap();
    pontoon(world, "settings set ingress-traefik-labels=true").expect_ok();
    docker(
        world,
        &format!("stack deploy --detach --resolve-image=never -c {} tuned", file.display()),
    );
    wait_for_answers(world, &[("https://tuned.test/", "401 /401.html")]);

    let user = "ann:a long, long pässword";
    let response = wait_until("the auth server admits the user", || {
        let response =
            curl(world, &["--include", "--compressed", "--user", user, "https://sso.test/"]);
        response.contains(r#""content-type":"application/json""#).then(|| response.to_lowercase())
    });
    for header in ["content-encoding: gzip", "strict-transport-security: max-age=60"] {
        assert!(response.contains(header), "{response}");
    }

    let update = "service update --detach --label-add ingress.pontoon.io";
    let refused = world.docker("a", &split_words(&format!("{update}/maintenanse=true tuned_web")));
    assert!(refused.expect_error().contains("is unknown"));
    docker(world, &format!("{update}/maintenance=true tuned_web"));
    wait_until("visitors get the page", || {
        curl(world, &["https://tuned.test/"]).contains("Down for maintenance").then_some(())
    });
    docker(world, "service update --detach --label-rm ingress.pontoon.io/maintenance tuned_web");
    wait_for_answers(world, &[("https://tuned.test/", "401 /401.html")]);

    pontoon(world, "settings unset ingress-traefik-labels").expect_ok();
    docker(world, "stack rm tuned");
    wait_for_hosts(world, &[]);
}
