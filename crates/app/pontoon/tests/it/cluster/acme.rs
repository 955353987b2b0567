//! Sites get their certificates by themselves, from pebble, and curl verifies them.

mod cert_manager;
mod gate;
mod previews;
pub(super) mod servers;

use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use self::cert_manager::an_installed_cert_manager_keeps_its_secrets_and_challenges;
use self::gate::Gate;
use self::servers::{DNS_PORT, PEBBLE_PORT, SECRET, Servers, curl};
use crate::harness::scenario;
use crate::workload::{Exposure, Workload};
use crate::world::{CommandOutput, World, cluster_of_managers, text, wait_until};

const NODES: [&str; 3] = ["a", "b", "c"];
const IMAGE: &str = "pontoon.local/hello";
/// What pebble logs for each order, and for each certificate.
const ORDERED: &str = "Added order";
const ISSUED: &str = "Issued certificate";

scenario!(http: set_up => [
    sites_are_self_signed_until_the_terms_are_accepted,
    one_line_gives_https_through_every_node (after sites_are_self_signed_until_the_terms_are_accepted),
    a_failed_validation_is_shown_and_retried (after sites_are_self_signed_until_the_terms_are_accepted),
    only_secrets_of_pontoon_and_cert_manager_are_written (after sites_are_self_signed_until_the_terms_are_accepted),
    an_installed_cert_manager_keeps_its_secrets_and_challenges (after sites_are_self_signed_until_the_terms_are_accepted),
    an_order_outlives_a_leader_at_each_step (after sites_are_self_signed_until_the_terms_are_accepted),
    a_namespace_gets_only_its_share_of_orders (after sites_are_self_signed_until_the_terms_are_accepted),
    previews::previews_share_a_wildcard_through_cloudflare,
]);

scenario!(dns: set_up_with_knot => [
    a_refused_account_changes_nothing,
    the_leader_undoes_an_interrupted_enable,
    a_wildcard_is_certified_and_renewed,
]);

/// A cluster with the application `web`, and a CA that it does not know yet.
struct Sites {
    gate: Gate,
    servers: Servers,
    world: World,
}

fn set_up() -> Option<Sites> {
    Sites::new(&NODES, |servers| {
        servers.start_test_dns();
        servers.start_cloudflare();
        servers.start_pebble(json!({}));
    })
}

/// One node, and a CA that requires an external account and certifies for 15 s.
fn set_up_with_knot() -> Option<Sites> {
    Sites::new(&["a"], |servers| {
        servers.start_knot();
        servers.start_pebble(json!({
            "certificateValidityPeriod": 15,
            "externalAccountBindingRequired": true,
            "externalAccountMACKeys": {"tester": SECRET},
        }));
    })
}

impl Sites {
    fn new(nodes: &[&str], start: impl FnOnce(&mut Servers)) -> Option<Self> {
        let world = cluster_of_managers(nodes)?;
        world.run_app("a", "web", &Workload::hello().port(8080, 8080));
        let mut servers = Servers::beside(&world, "a");
        start(&mut servers);
        Some(Self { gate: Gate::start(&servers), servers, world })
    }

    /// Runs `pontoon acme enable` for the server at this URL.
    fn enable(&self, url: &str, options: &[&str]) -> CommandOutput {
        let root = self.servers.path("server.pem");
        let command = ["acme", "enable", "--server", url, "--ca-file", &root];
        self.world.pontoon("a", &[&command, options].concat())
    }

    /// Creates an Ingress for `web`. With the name of a Secret, it asks for a certificate there.
    fn create_ingress(&self, name: &str, host: &str, secret: Option<&str>) {
        let tls = secret.map(|secret| format!("={secret}")).unwrap_or_default();
        let rule = format!("--rule={host}/*=web:8080,tls{tls}");
        let mut command = vec!["create", "ingress", name, &rule];
        command.extend(secret.map(|_| "--annotation=kubernetes.io/tls-acme=true"));
        self.world.kubectl("a", &command).expect_ok();
    }

    fn secret(&self, name: &str) -> Option<Value> {
        self.world.api_get("a", &format!("/api/v1/namespaces/default/secrets/{name}"))
    }

    fn chain(&self, secret: &str) -> Option<String> {
        let bytes = BASE64_STANDARD.decode(self.secret(secret)?["data"]["tls.crt"].as_str()?);
        String::from_utf8(bytes.unwrap()).ok()
    }

    fn problem(&self, secret: &str) -> Option<String> {
        let annotations = &self.secret(secret)?["metadata"]["annotations"];
        annotations["pontoon.io/certificate-problem"].as_str().map(str::to_owned)
    }

    fn wait_for_problem(&self, secret: &str, words: &str) {
        wait_until(&format!("the problem of {secret} has {words:?}"), || {
            self.problem(secret).filter(|problem| problem.contains(words))
        });
    }

    fn wait_for_event(&self, ingress: &str, reason: &str) {
        wait_until(&format!("{ingress} has the event {reason}"), || {
            let events = self.world.api_get("a", "/api/v1/namespaces/default/events")?;
            let is_it = |e: &Value| e["involvedObject"]["name"] == ingress && e["reason"] == reason;
            events["items"].as_array()?.iter().any(is_it).then_some(())
        });
    }

    /// Requests a site through a node, and trusts only the certificate in this file.
    fn get(&self, host: &str, node: &str, root: &str) -> Result<String, String> {
        let resolve = format!("{host}:443:{}", self.world.address(node));
        let (root, url) = (self.servers.path(root), format!("https://{host}/"));
        curl(&["--cacert", &root, "--capath", "/nonexistent", "--resolve", &resolve, &url])
    }

    /// Waits until each of these nodes serves the site from a pod of the application.
    fn wait_for_site(&self, host: &str, nodes: &[&str], root: &str, application: &str) {
        for node in nodes {
            let body =
                wait_until(&format!("{node} serves {host}"), || self.get(host, node, root).ok());
            assert!(body.contains(&format!("\"pod\":\"{application}")), "{body}");
        }
    }

    fn wait_for_self_signed_site(&self, host: &str) {
        let secret = format!("pontoon-tls-{host}");
        let chain = wait_until(&format!("{secret} exists"), || self.chain(&secret));
        self.servers.write("self-signed.pem", &chain);
        self.wait_for_site(host, &NODES, "self-signed.pem", "web");
        assert!(self.get(host, "a", "root.pem").unwrap_err().contains("self-signed"));
    }

    /// Waits until no order is in progress, and returns the numbers of orders and certificates.
    fn counts(&self) -> (usize, usize) {
        wait_until("no order is in progress", || {
            let status = self.world.json_or_null("a", &["acme", "status"]);
            status["orders"].as_array()?.is_empty().then_some(())
        });
        (self.servers.logged(ORDERED), self.servers.logged(ISSUED))
    }
}

fn sites_are_self_signed_until_the_terms_are_accepted(sites: &Sites) {
    sites.servers.set_address("early.example.com", sites.world.address("b"));
    sites.create_ingress("early", "early.example.com", None);
    sites.create_ingress("private", "nas.internal", None);
    sites.wait_for_self_signed_site("early.example.com");
    sites.wait_for_problem("pontoon-tls-early.example.com", "pontoon acme enable");

    let error = sites.enable(&sites.gate.url(), &[]).expect_error();
    assert!(
        error.contains("data:text/plain,Do%20what") && error.contains("--accept-terms"),
        "{error}"
    );
    assert_eq!(sites.world.json("b", &["acme", "status"])["enabled"], false);
    assert_eq!(sites.servers.logged("accounts in memory"), 0);

    sites.enable(&sites.gate.url(), &["--accept-terms", "--email", "me@example.com"]).expect_ok();
    assert_eq!(sites.servers.logged("accounts in memory"), 1);
    sites.wait_for_site("early.example.com", &NODES, "root.pem", "web");
    sites.wait_for_event("early", "CertificateIssued");
    assert_eq!(sites.problem("pontoon-tls-early.example.com"), None);
    sites.wait_for_self_signed_site("nas.internal");
    sites.wait_for_problem("pontoon-tls-nas.internal", "private name");
    assert_eq!(sites.counts(), (1, 1));
}

fn one_line_gives_https_through_every_node(sites: &Sites) {
    let (world, (orders, certificates)) = (&sites.world, sites.counts());
    let hosts = ["blog.example.com", "shop.example.com", "wiki.example.com"];
    // The CA asks another node for each.
    for (host, node) in hosts.iter().zip(NODES) {
        sites.servers.set_address(host, world.address(node));
    }
    let label = "pontoon.io/ingress=blog.example.com:8080";
    let create = ["service", "create", "--detach", "--name", "blog", "--replicas", "3"];
    let create = [&create[..], &["--hostname", "blog", "--label", label, IMAGE]].concat();
    world.docker("a", &create).expect_ok();
    let shop = Workload::hello().port(8080, 8080).exposed(Exposure::Host(hosts[1]));
    world.run_app("b", "shop", &shop);
    sites.create_ingress("wiki", hosts[2], None);
    for (host, application) in hosts.iter().zip(["blog", "shop", "web"]) {
        sites.wait_for_site(host, &NODES, "root.pem", application);
    }

    // The certificate outlives its service, and Docker does not show it.
    assert_eq!(world.docker("a", &["secret", "ls", "--quiet"]).expect_ok().out, "");
    world.docker("a", &["service", "rm", "blog"]).expect_ok();
    wait_until("the blog is gone", || sites.get(hosts[0], "a", "root.pem").err());
    wait_until("its name is free", || world.docker("a", &create).ok.then_some(()));
    sites.wait_for_site(hosts[0], &NODES, "root.pem", "blog");
    assert_eq!(sites.counts(), (orders + 3, certificates + 3));
}

fn a_failed_validation_is_shown_and_retried(sites: &Sites) {
    let (world, host) = (&sites.world, "late.example.com");
    sites.create_ingress("late", host, None);
    sites.wait_for_problem("pontoon-tls-late.example.com", "cannot validate late.example.com");
    sites.wait_for_event("late", "CertificateFailed");
    let status = world.pontoon("c", &["acme", "status"]).expect_ok().out;
    assert!(status.contains(host) && status.contains("could not resolve"), "{status}");
    let error = world.pontoon("c", &["acme", "retry", "other.example.com"]).expect_error();
    assert!(error.contains("order for other.example.com"), "{error}");

    // Each retry fails at once, and the fourth pause is longer than any test.
    for failures in 2..=4 {
        world.pontoon("c", &["acme", "retry", host]).expect_ok();
        wait_until("the order fails again", || {
            let status = world.json_or_null("a", &["acme", "status"]);
            (status["orders"][0]["failures"].as_u64()? >= failures).then_some(())
        });
    }
    sites.servers.set_address(host, world.address("c"));
    world.pontoon("c", &["acme", "retry"]).expect_ok();
    sites.wait_for_site(host, &["a"], "root.pem", "web");
}

fn only_secrets_of_pontoon_and_cert_manager_are_written(sites: &Sites) {
    let cert_manager = json!({"cert-manager.io/certificate-name": "old"});
    for (name, annotations) in [("own", json!({})), ("old", cert_manager)] {
        let host = format!("{name}.example.com");
        let made = rcgen::generate_simple_self_signed([host.clone()]).unwrap();
        sites.servers.write(&format!("{name}.pem"), &made.cert.pem());
        let secret = json!({
            "metadata": {"name": name, "annotations": annotations},
            "type": "kubernetes.io/tls",
            "stringData": {"tls.crt": made.cert.pem(), "tls.key": made.signing_key.serialize_pem()},
        });
        sites.world.api_create("a", "/api/v1/namespaces/default/secrets", &secret);
        sites.servers.set_address(&host, sites.world.address("a"));
        sites.create_ingress(name, &host, Some(name));
    }
    sites.wait_for_site("old.example.com", &["b"], "root.pem", "web");
    sites.wait_for_event("own", "CertificateNotManaged");
    sites.wait_for_site("own.example.com", &["b"], "own.pem", "web");
    sites.world.kubectl("a", &["delete", "secret", "own"]).expect_ok();
    sites.wait_for_site("own.example.com", &["b"], "root.pem", "web");
}

fn an_order_outlives_a_leader_at_each_step(sites: &Sites) {
    let (world, host) = (&sites.world, "brave.example.com");
    let (orders, certificates) = sites.counts();
    let validations = sites.servers.logged("set VALID");
    sites.servers.set_address(host, world.address("a"));
    let steps = ["/order-plz", "/chalZ/", "/finalize-order/", "/certZ/"];
    for (index, step) in steps.into_iter().enumerate() {
        sites.gate.close_after(step);
        if index == 0 {
            sites.create_ingress("brave", host, None);
        }
        let client = sites.gate.wait_until_closed();
        let leader = NODES.into_iter().find(|node| IpAddr::from(world.address(node)) == client);
        if step == "/chalZ/" {
            // The CA asks a node that may be the leader.
            let is_validated = || (sites.servers.logged("set VALID") > validations).then_some(());
            wait_until("the CA has validated the host", is_validated);
        }
        world.kill(leader.unwrap());
        world.start(leader.unwrap());
        let url =
            format!("http://{}/.well-known/acme-challenge/{}", world.address("a"), "t".repeat(43));
        wait_until("a answers challenges", || {
            curl(&["--header", &format!("Host: {host}"), &url]).ok()
        });
        wait_until("the former leader is back", || {
            world.api_get(leader.unwrap(), "/api/v1/namespaces/default")
        });
    }
    sites.gate.open();
    sites.wait_for_site(host, &NODES, "root.pem", "web");
    assert_eq!(sites.counts(), (orders + 1, certificates + 1));
    assert_eq!(sites.servers.logged("accounts in memory"), 1);
}

fn a_namespace_gets_only_its_share_of_orders(sites: &Sites) {
    let (world, (orders, certificates)) = (&sites.world, sites.counts());
    let enable = |limit: &str| {
        sites.enable(&sites.gate.url(), &["--accept-terms", "--order-limit", limit]).expect_ok();
    };
    // A namespace has a third for new hosts.
    enable("15");
    let hosts = Vec::from_iter((0..7).map(|number| format!("n{number}.example.com")));
    hosts.iter().for_each(|host| sites.servers.set_address(host, world.address("a")));
    let rules = Vec::from_iter(hosts.iter().map(|host| format!("--rule={host}/*=web:8080,tls")));
    let command = ["create", "ingress", "many"].into_iter().chain(rules.iter().map(String::as_str));
    world.kubectl("a", &Vec::from_iter(command)).expect_ok();
    wait_until("each host is certified or waits", || {
        let problems =
            hosts.iter().filter_map(|host| sites.problem(&format!("pontoon-tls-{host}")));
        let waiting = problems.filter(|problem| problem.contains("waits for its turn")).count();
        (sites.servers.logged(ISSUED) + waiting >= certificates + hosts.len()).then_some(())
    });
    // Fewer if the leader changes after it has counted an order.
    assert!((1..=5).contains(&(sites.counts().0 - orders)));
    assert_eq!(world.json("a", &["acme", "status"])["budget"], json!({"limit": 15, "used": 5}));
    enable("300");
    hosts.iter().for_each(|host| sites.wait_for_site(host, &["a"], "root.pem", "web"));
}

/// `pontoon acme enable` with the external account, directly at pebble.
fn enable_bound(sites: &Sites, options: &[&str]) -> CommandOutput {
    let url = format!("https://{}:{PEBBLE_PORT}/dir", sites.servers.address);
    let key = sites.servers.write("eab.key", SECRET);
    let account = ["--accept-terms", "--eab-key-id", "tester", "--eab-key-file", &key];
    sites.enable(&url, &[&account, options].concat())
}

fn a_refused_account_changes_nothing(sites: &Sites) {
    let status = || sites.world.json("a", &["acme", "status"]);
    let refuse = || {
        let error = sites.enable(&sites.gate.url(), &["--accept-terms"]).expect_error();
        assert!(error.contains("externalAccountRequired"), "{error}");
    };
    refuse();
    assert_eq!(status()["enabled"], false);

    enable_bound(sites, &[]).expect_ok();
    let before = status();
    assert!(before["account"].is_string() && !before.to_string().contains(SECRET), "{before}");
    refuse();
    let error = enable_bound(sites, &["--profile", "shortlived"]).expect_error();
    assert!(error.contains("no profile \"shortlived\""), "{error}");
    assert_eq!(status(), before);

    let thumbprint = || {
        let system = sites.world.api_get("a", "/api/v1/namespaces/kube-system").unwrap();
        system["metadata"]["annotations"]["pontoon.io/acme-thumbprint"].as_str().map(str::to_owned)
    };
    wait_until("nodes know the thumbprint", thumbprint);
    sites.world.pontoon("a", &["acme", "disable"]).expect_ok();
    wait_until("nodes forget it", || thumbprint().is_none().then_some(()));

    sites.world.pontoon("a", &["acme", "enable", "--accept-terms"]).expect_ok();
    assert_eq!(status()["account"], before["account"], "the CA and its options are kept");
    sites.world.pontoon("a", &["acme", "disable"]).expect_ok();
}

fn the_leader_undoes_an_interrupted_enable(sites: &Sites) {
    let stored = || {
        let secret =
            sites.world.api_get("a", "/api/v1/namespaces/kube-system/secrets/pontoon-acme")?;
        let json = BASE64_STANDARD.decode(secret["data"]["state.json"].as_str()?).unwrap();
        serde_json::from_slice::<Value>(&json).ok()
    };
    enable_bound(sites, &[]).expect_ok();
    let former = wait_until("the options are read", stored);
    // What the command leaves if it is killed while it waits for the CA.
    let mut refused = former.clone();
    refused["acceptedAt"] = json!("2001-01-01T00:00:00Z");
    refused["profile"] = json!("shortlived");
    refused["trial"] = json!({"former": former});
    let patch = json!({"stringData": {"state.json": refused.to_string()}}).to_string();
    let command =
        ["patch", "secret", "pontoon-acme", "-n", "kube-system", "--type=merge", "-p", &patch];
    sites.world.kubectl("a", &command).expect_ok();
    wait_until("the former options are back", || stored().filter(|options| *options == former));
}

fn a_wildcard_is_certified_and_renewed(sites: &Sites) {
    let (servers, host) = (&sites.servers, "x.apps.example.com");
    enable_bound(sites, &[]).expect_ok();
    sites.create_ingress("apps", "*.apps.example.com", Some("apps"));
    sites.wait_for_problem("apps", "--dns-server");

    let server = format!("{}:{DNS_PORT}", servers.address);
    let key = servers.write("tsig.key", &format!("hmac-sha256:acme:{SECRET}"));
    let dns = ["--dns-server", &server, "--dns-key-file", &key, "--dns-wait", "0"];
    // The CA and its external account are saved.
    let again = [&["acme", "enable", "--accept-terms"][..], &dns].concat();
    let notes = sites.world.pontoon("a", &again).expect_ok().err;
    assert!(notes.contains(&format!("added --dns-server {server}")), "{notes}");
    assert!(notes.contains("kept --ca-file, --eab-key-file") && !notes.contains(SECRET), "{notes}");
    sites.wait_for_site(host, &["a"], "root.pem", "web");
    let key_of_site = || text(&sites.secret("apps").unwrap()["data"]["tls.key"]);
    let (first_key, issued) = (key_of_site(), servers.logged(ISSUED));
    wait_until("the certificate is renewed", || {
        (servers.logged(ISSUED) > issued && key_of_site() != first_key).then_some(())
    });
    sites.wait_for_site(host, &["a"], "root.pem", "web");
    assert_eq!(servers.logged("accounts in memory"), 1);

    // Without its CA, the certificate expires. It stays until its Ingress is deleted.
    sites.world.pontoon("a", &["acme", "disable"]).expect_ok();
    sites.wait_for_event("apps", "CertificateExpired");
    sites.wait_for_problem("apps", "has expired");
    // The event may be that of an earlier certificate, whose renewal was late.
    wait_until("the records of the last order are removed", || {
        servers.dig("_acme-challenge.apps.example.com", "TXT").is_empty().then_some(())
    });
    sites.world.kubectl("a", &["delete", "ingress", "apps"]).expect_ok();
    wait_until("the Secrets are deleted", || {
        let all = sites.world.api_get("a", "/api/v1/secrets")?;
        let kept = ["pontoon.io/acme-account", "pontoon.io/acme-config"];
        let is_kept = |secret: &Value| kept.iter().any(|kind| secret["type"] == *kind);
        all["items"].as_array()?.iter().all(is_kept).then_some(())
    });
}
