//! The dashboard's port without a browser: signing in and out, and what a session can reach.

mod client;
mod issuer;
mod live;

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use serde_json::Value;

use super::consul::curl;
use crate::harness::{require, scenario, tests};
use crate::workload::Workload;
use crate::world::{World, in_network, machines, run, text, wait_until};
use client::{Reply, Tab, link};

const MANAGERS: [&str; 3] = ["a", "b", "c"];
const SESSION: &str = "/ui/session";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

tests![the_port_can_have_a_given_certificate];

scenario!(managers: set_up => [
    a_link_signs_in_once_on_any_manager,
    each_half_alone_is_worthless,
    foreign_origins_are_refused,
    viewers_only_read,
    rows_name_the_causes_of_real_pods,
    keys_need_a_right_of_their_own,
    no_content_of_a_pod_is_served,
    signing_out_ends_streams_and_terminals,
    removed_users_are_signed_out,
    an_issuer_signs_in_to_kubectl_and_the_dashboard,
    consuls_port_shows_the_catalog,
    the_dashboard_has_its_host_alone,
    sessions_outlive_the_quorum,
]);

/// Three managers with an application. The first one finds its port taken at first.
fn set_up() -> Option<World> {
    require("curl");
    let world = machines(&MANAGERS)?;
    let other_program = in_network(world.pid("a"), || TcpListener::bind("0.0.0.0:6444").unwrap());
    world.pontoon("a", &["init"]).expect_ok();
    wait_until("the taken port is reported", || {
        world.json("a", &["status"])["warning"].as_str()?.contains("--ui-port").then_some(())
    });
    assert!(world.pontoon("a", &["ui"]).expect_error().contains("the port is in use"));
    drop(other_program);
    for name in &MANAGERS[1..] {
        world.join(name, "a", "manager").expect_ok();
    }
    world.wait_for_nodes("a", MANAGERS.len());
    world.run_app("a", "hello", &Workload::hello().port(80, 8080));
    world.wait_for_pods("a", "hello", 1);
    wait_until("a serves the dashboard", || {
        world.json("a", &["status"])["page"].as_str().map(drop)
    });
    Some(world)
}

/// The path of the application's pod.
fn pod(world: &World) -> String {
    format!("{PODS}/{}", world.wait_for_pods("a", "hello", 1)[0].0)
}

/// The path of a command in that pod, which runs until it is ended.
fn exec(world: &World, port: u16) -> String {
    format!("{}/exec?stdout=true&command=/pontoon&command=hello&command=--port={port}", pod(world))
}

/// The links of a session that sign in at the two other managers.
fn others(tab: &Tab) -> Vec<String> {
    wait_until("the other managers serve the dashboard", || {
        let others = tab.get(SESSION).json()["others"].as_array()?.clone();
        (others.len() == 2).then(|| others.iter().map(|other| text(&other["url"])).collect())
    })
}

fn wait_until_signed_out(tab: &Tab) {
    wait_until("the session has ended", || (tab.get(PODS).code == 401).then_some(()));
}

fn a_link_signs_in_once_on_any_manager(world: &World) {
    let once = link(world, "a", &[]);
    assert!(once.starts_with(&Tab::at(world, "a").origin), "{once}");
    let replies = std::thread::scope(|scope| {
        let (tabs, once) = (MANAGERS.map(|name| Tab::at(world, name)), &once);
        let attempts = tabs.map(|mut tab| scope.spawn(move || (tab.sign_in(once), tab)));
        attempts.map(|attempt| attempt.join().unwrap())
    });
    let (won, lost): (Vec<_>, Vec<_>) = replies.iter().partition(|(reply, _)| reply.code == 200);
    assert_eq!(won.len(), 1);
    for (reply, _) in lost {
        reply.assert_refused(401, "ask an administrator for a new one");
    }
    let (reply, tab) = won[0];
    assert!(reply.header("set-cookie").ends_with("Path=/; Secure; HttpOnly; SameSite=Strict"));
    for name in MANAGERS {
        let session = tab.moved_to(world, name).get(SESSION).json();
        assert_eq!(
            (text(&session["user"]), text(&session["manager"])),
            ("admin".into(), name.into())
        );
    }
}

fn each_half_alone_is_worthless(world: &World) {
    let (tab, other) = (Tab::signed_in(world, "a", &[]), Tab::signed_in(world, "a", &[]));
    for path in [SESSION, PODS, "/v1/catalog/services"] {
        assert_eq!(tab.get(path).code, 200, "{path}");
        for (cookie, key) in [(&*tab.cookie, ""), ("", &*tab.key), (&*tab.cookie, &*other.key)] {
            let half = Tab { cookie: cookie.to_owned(), key: key.to_owned(), ..tab.clone() };
            half.get(path).assert_refused(401, "not signed in");
        }
    }
    let page = Tab::at(world, "a").get("/ui/apps");
    assert!(page.head.starts_with("HTTP/2 200") && page.body.contains("\"cluster\""), "{page:?}");
}

fn foreign_origins_are_refused(world: &World) {
    let tab = Tab::signed_in(world, "a", &[]);
    let own = format!("Origin: {}", tab.origin);
    for version in ["--http1.1", "--http2"] {
        let send = |header: &str| tab.send("GET", PODS, &[version, "-H", header]);
        assert_eq!(send(&own).code, 200);
        send(&own.replace(":6444", ":30080")).assert_refused(403, "another origin");
        send("Sec-Fetch-Site: same-site").assert_refused(403, "another origin");
    }
    // A browser with the administrator's certificate, on the port of the Kubernetes API.
    let config = world.kubectl("a", &["config", "view", "--raw", "-o", "json"]).expect_ok().out;
    let config: Value = serde_json::from_str(&config).unwrap();
    let decode = |field: &str| {
        let encoded = text(&config["users"][0]["user"][field]);
        base64::Engine::decode(&base64::engine::general_purpose::STANDARD, encoded).unwrap()
    };
    let file = world.machine_dir("a").join("browser.pem");
    fs::write(&file, [decode("client-certificate-data"), decode("client-key-data")].concat())
        .unwrap();
    let options = vec!["--cert".to_owned(), file.display().to_string()];
    let api = Tab { origin: tab.origin.replace(":6444", ":6443"), options, ..Tab::default() };
    assert_eq!(api.send("GET", PODS, &["-H", "Sec-Fetch-Site: none"]).code, 200);
    api.send("GET", PODS, &["-H", "Sec-Fetch-Site: cross-site"])
        .assert_refused(403, "another origin");
    // On the dashboard's port a certificate is worth nothing.
    Tab { origin: tab.origin, ..api }.get(PODS).assert_refused(401, "not signed in");
}

fn viewers_only_read(world: &World) {
    let (admin, viewer) =
        (Tab::signed_in(world, "a", &[]), Tab::signed_in(world, "a", &["--read-only"]));
    let (pod, exec) = (pod(world), exec(world, 9001));
    for path in [PODS, "/api/v1/nodes", &format!("{pod}/log"), "/v1/health/state/any"] {
        assert_eq!(viewer.get(path).code, 200, "{path}");
    }
    let denial = r#"User \"pontoon:viewer\" cannot"#;
    assert_eq!(admin.get(SECRETS).code, 200);
    viewer.get(SECRETS).assert_refused(403, denial);
    let as_admin = ["-H", "Impersonate-User: admin", "-H", "Impersonate-Group: system:masters"];
    viewer.send("GET", SECRETS, &as_admin).assert_refused(403, "cannot list resource");
    for method in ["GET", "POST"] {
        viewer.send(method, &exec, &[]).assert_refused(403, denial);
    }
    assert_eq!(viewer.web_socket(&exec).1.code, 403);
    assert_eq!(admin.web_socket(&exec).1.code, 101);
    let delete = format!("{pod}?dryRun=All");
    viewer.send("DELETE", &delete, &[]).assert_refused(403, denial);
    assert_eq!(admin.send("DELETE", &delete, &[]).code, 200);
    wait_until("the denial is in the audit log", || {
        let log = world.pontoon("a", &["audit"]).expect_ok().out;
        let words = ["page", "pontoon:viewer", "delete", "403"];
        log.lines().find(|line| words.iter().all(|word| line.contains(word))).map(drop)
    });
}

fn rows_name_the_causes_of_real_pods(world: &World) {
    live::check(world);
}

fn keys_need_a_right_of_their_own(world: &World) {
    let (admin, viewer) =
        (Tab::signed_in(world, "a", &[]), Tab::signed_in(world, "a", &["--read-only"]));
    world.pontoon("a", &["user", "add", "kim", "--role", "pontoon:consul-keys-reader"]).expect_ok();
    let reader = Tab::signed_in(world, "a", &["--user", "kim"]);
    assert_eq!(admin.send("PUT", "/v1/kv/k", &["-d", "<script>"]).body.trim(), "true");
    let value = reader.get("/v1/kv/k?raw");
    assert_eq!((&*value.body, value.header("x-content-type-options")), ("<script>", "nosniff"));
    assert!(value.header("content-security-policy").starts_with("sandbox;"), "{value:?}");
    for path in ["/v1/kv/k", "/v1/kv/?keys", "/v1/session/list"] {
        viewer.get(path).assert_refused(403, "consulkeys");
    }
    assert_eq!(viewer.get("/v1/catalog/../kv/k").code, 301);
    reader.send("DELETE", "/v1/kv/k", &[]).assert_refused(403, "cannot update");
    reader.get("/v1/catalog/services").assert_refused(403, "cannot list");
    admin.get("/v1/snapshot").assert_refused(403, "use Consul's port");
    let permissions = reader.get(SESSION).json()["consul"].clone();
    assert_eq!(
        permissions,
        serde_json::json!({"read": false, "readKeys": true, "writeKeys": false})
    );
    wait_until("the write is in the audit log", || {
        let log = world.pontoon("a", &["audit"]).expect_ok().out;
        log.lines().find(|line| line.contains("/v1/kv/k") && line.contains("admin")).map(drop)
    });
}

fn no_content_of_a_pod_is_served(world: &World) {
    let (tab, pod) = (Tab::signed_in(world, "a", &[]), pod(world));
    wait_until("the Kubernetes API has the pod's content", || {
        world.kubectl("a", &["get", "--raw", &format!("{pod}:8080/proxy/")]).ok.then_some(())
    });
    let service = "/api/v1/namespaces/default/services/hello:80";
    for object in [&format!("{pod}:8080"), service, "/api/v1/nodes/a"] {
        for proxy in ["proxy", "proxy/", "proxy/x", "%70roxy", "pr%6Fxy/"] {
            tab.get(&format!("{object}/{proxy}")).assert_refused(403, "subresource proxy");
        }
        for proxy in ["/proxy/", "./proxy/", "log/../proxy/", "proxy%2f", "%2570roxy"] {
            let reply = tab.get(&format!("{object}/{proxy}"));
            assert!(reply.code >= 400 && reply.json()["kind"] == "Status", "{proxy}: {reply:?}");
        }
    }
}

fn signing_out_ends_streams_and_terminals(world: &World) {
    let (tab, other) = (Tab::signed_in(world, "a", &[]), Tab::signed_in(world, "a", &[]));
    let (elsewhere, tickets) = (tab.moved_to(world, "b"), others(&tab));
    let (terminal, reply) = elsewhere.web_socket(&exec(world, 9002));
    assert_eq!(reply.header("sec-websocket-protocol"), "v5.channel.k8s.io", "{reply:?}");
    let (mut streams, mut kept) = ([tab.watch(), elsewhere.watch(), terminal], other.watch());
    assert!(streams.iter_mut().all(|stream| stream.is_running()));
    assert_eq!(tab.send("DELETE", SESSION, &[]).code, 200);
    tab.get(PODS).assert_refused(401, "not signed in");
    wait_until_signed_out(&elsewhere);
    drop(streams.map(|stream| stream.finish()));
    Tab::at(world, "b").sign_in(&tickets[0]).assert_refused(401, "was used already");
    assert!(kept.is_running() && other.get(PODS).code == 200);

    let replaced = Tab::signed_in(world, "a", &[]);
    let mut next = replaced.clone();
    next.sign_in(&tickets[0]).assert_refused(401, "was used already");
    assert_eq!(replaced.get(PODS).code, 200);
    assert_eq!(next.sign_in(&link(world, "a", &["--read-only"])).code, 200);
    replaced.get(PODS).assert_refused(401, "not signed in");
    // A ticket continues its session, also where the browser has that already.
    let mut moved = next.moved_to(world, "b");
    let ticket = others(&next).into_iter().find(|url| url.starts_with(&moved.origin)).unwrap();
    assert_eq!(moved.sign_in(&ticket).code, 200);
    assert_eq!(moved.get(PODS).code, 200);

    let unused = link(world, "a", &[]);
    world.pontoon("c", &["ui", "--sign-out-all"]).expect_ok();
    other.get(PODS).assert_refused(401, "not signed in");
    Tab::at(world, "a").sign_in(&unused).assert_refused(401, "was used already");
    kept.finish();
}

fn removed_users_are_signed_out(world: &World) {
    world.pontoon("a", &["user", "add", "eve", "--role", "view", "-n", "default"]).expect_ok();
    let (eve, admin) =
        (Tab::signed_in(world, "b", &["--user", "eve"]), Tab::signed_in(world, "b", &[]));
    eve.get("/api/v1/pods").assert_refused(403, "at the cluster scope");
    let watch = eve.watch();
    world.pontoon("a", &["user", "rm", "eve"]).expect_ok();
    eve.get(SESSION).assert_refused(401, "not signed in");
    watch.finish();

    world.pontoon("a", &["user", "add", "lee", "--group", "devs"]).expect_ok();
    let lee = Tab::signed_in(world, "b", &["--user", "lee"]);
    assert_eq!(lee.get(SESSION).json()["groups"], serde_json::json!(["devs"]));
    let listed = world.pontoon("a", &["cert", "ls"]).expect_ok().out;
    let line = listed.lines().find(|line| line.contains("lee")).unwrap();
    world
        .pontoon("a", &["cert", "revoke", line.split_whitespace().next().unwrap(), "--yes"])
        .expect_ok();
    lee.get(SESSION).assert_refused(401, "not signed in");
    assert_eq!(admin.get(SESSION).code, 200);
}

fn an_issuer_signs_in_to_kubectl_and_the_dashboard(world: &World) {
    issuer::check(world);
}

fn consuls_port_shows_the_catalog(world: &World) {
    let get = |path: &str, accept: &str| {
        let (url, accept) = (format!("127.0.0.1:8500{path}"), format!("Accept: {accept}"));
        Reply::parse(&curl(world, "b", &["-i", "-H", &accept, &url]).expect_ok().out)
    };
    assert_eq!(get("/", "text/html").header("location"), "/ui/");
    assert_eq!(get("/", "*/*").body, "Consul Agent");
    let page = get("/ui/dc1/services", "text/html");
    assert!(page.body.contains("\"catalog\""), "{page:?}");
    let icon = page.body.split('"').find(|path| path.ends_with("/icon.svg")).unwrap();
    assert_eq!(get(icon, "*/*").header("content-type"), "image/svg+xml");
    curl(world, "b", &["-X", "PUT", "-d", "<script>", "127.0.0.1:8500/v1/kv/raw.html"]).expect_ok();
    let value = get("/v1/kv/raw.html?raw", "text/html");
    let headers = ["content-type", "x-content-type-options", "content-security-policy"];
    assert_eq!(headers.map(|name| value.header(name)), ["text/plain", "nosniff", "sandbox"]);
}

fn the_dashboard_has_its_host_alone(world: &World) {
    let at = |host: &str| {
        let options = vec!["--resolve".to_owned(), format!("{host}:443:{}", world.address("c"))];
        Tab { origin: format!("https://{host}"), options, ..Tab::default() }
    };
    let (mut tab, once) = (at("ui.example"), link(world, "b", &["--host", "ui.example"]));
    assert!(once.starts_with("https://ui.example/ui/#once="), "{once}");
    wait_until("the dashboard is published", || (tab.get("/ui/").code == 200).then_some(()));
    assert_eq!(tab.sign_in(&once).code, 200);
    assert_eq!(tab.web_socket(&exec(world, 9003)).1.code, 101);
    let rules = ["--rule=ui.example/ui/x=hello:80,tls", "--rule=shop.example/ui/x=hello:80,tls"];
    world.kubectl("a", &[&["create", "ingress", "rival"], &rules[..]].concat()).expect_ok();
    let is_from_pod = |tab: &Tab| tab.get("/ui/x").json()["pod"].is_string();
    wait_until("the other Ingress is served", || is_from_pod(&at("shop.example")).then_some(()));
    assert!(tab.get("/ui/x").body.contains("<title>Pontoon"));
    let refusal = world.pontoon("a", &["ui", "--host", "shop.example"]).expect_error();
    assert!(refusal.contains("default/rival"), "{refusal}");
    let wait_for_endpoints = |count| {
        wait_until("the endpoints are the live managers", || {
            let path = "/api/v1/namespaces/kube-system/endpoints/pontoon-ui";
            let endpoints = world.api_get("a", path)?;
            (endpoints["subsets"][0]["addresses"].as_array()?.len() == count).then_some(())
        });
    };
    wait_for_endpoints(3);
    world.kill("b");
    wait_for_endpoints(2);
    world.start("b");
    wait_for_endpoints(3);

    world.pontoon("a", &["ui", "--no-host"]).expect_ok();
    Tab { options: Vec::new(), ..tab.moved_to(world, "c") }
        .get(SESSION)
        .assert_refused(401, "not signed in");
    assert!(link(world, "a", &[]).starts_with(&Tab::at(world, "a").origin));
    wait_until("the Service is gone", || {
        let service = world.api_get("a", "/api/v1/namespaces/kube-system/services")?;
        (!service.to_string().contains("pontoon-ui")).then_some(())
    });
    world.kubectl("a", &["delete", "ingress", "rival"]).expect_ok();

    let tab = Tab::signed_in(world, "a", &["--host", "other.example"]);
    world.kubectl("a", &["delete", "ingress", "pontoon-ui", "-n", "kube-system"]).expect_ok();
    wait_until_signed_out(&tab);
}

fn sessions_outlive_the_quorum(world: &World) {
    let (first, cached) = (Tab::signed_in(world, "a", &[]), format!("{PODS}?resourceVersion=0"));
    let (tickets, mut tab) = (others(&first), Tab::at(world, "c"));
    tab.sign_in(&tickets[0]).assert_refused(401, "was used already");
    world.kill("a");
    world.kill("b");
    assert!(tickets[1].starts_with(&tab.origin));
    assert_eq!(tab.sign_in(&tickets[1]).code, 200);
    Tab::at(world, "c").sign_in(&tickets[1]).assert_refused(401, "was used already");
    assert_eq!(tab.get(&cached).json()["kind"], "PodList");
    let texts = ["noQuorum", r#"{"name":"b","isUp":false"#, r#""name":"hello""#];
    live::wait_for_line(&tab, &serde_json::json!({"list": "apps"}), &texts);
    assert_eq!(tab.send("DELETE", SESSION, &[]).code, 202);
    tab.get(&cached).assert_refused(401, "not signed in");
    world.start("a");
    world.start("b");
    wait_until_signed_out(&first);
}

fn the_port_can_have_a_given_certificate() {
    let curl = require("curl");
    let Some(mut world) = machines(&["a"]) else { return };
    let file = |name| world.machine_dir("a").join(name).display().to_string();
    let (certificate, key) = (file("ui.crt"), file("ui.key"));
    let made = rcgen::generate_simple_self_signed(["ui.example".to_owned()]).unwrap();
    fs::write(&certificate, made.cert.pem()).unwrap();
    world.set_variable("PONTOON_UI_CERT", &certificate);
    world.set_variable("PONTOON_UI_KEY", &key);
    world.kill("a");
    world.start("a");
    world.pontoon("a", &["init"]).expect_ok();
    wait_until("the missing key is reported", || {
        world.json("a", &["status"])["warning"].as_str()?.contains(&key).then_some(())
    });
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let resolve = format!("ui.example:6444:{}", world.address("a"));
    wait_until("a client accepts the certificate", || {
        let mut request = Command::new(&curl);
        request.args(["-sf", "--noproxy", "*", "--cacert", &certificate, "--resolve", &resolve]);
        request.arg("https://ui.example:6444/ui/");
        run(request).ok.then_some(())
    });
}
