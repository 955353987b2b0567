//! A node behind a mandatory proxy with a login. Each check reaches its server twice: by a name
//! that only the proxy knows, and by an address that is in `NO_PROXY` and that the proxy refuses.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::acme::servers::{PEBBLE_PORT, Servers, curl};
use super::kubectl::clients::Background;
use super::kubectl::split_words;
use crate::harness::{require, scenario};
use crate::workload::Workload;
use crate::world::{CommandOutput, World, machines, run, wait_until};

const OUTSIDE: &str = "outside.test";
const STACKS: &str = "/apis/pontoon.io/v1/namespaces/default/stacks";
const COMPOSE: &str = "services: {web: {build: ., deploy: {replicas: 0}}}";
const KEYS: &str = "AWS_ACCESS_KEY_ID=tester\nAWS_SECRET_ACCESS_KEY=secret\n";

scenario!(behind_a_proxy: set_up => [
    an_image_is_pulled,
    a_commit_outlasts_a_busy_forge_and_registry,
    a_backup_is_saved,
    a_certificate_is_issued,
    a_message_is_sent,
]);

struct Office {
    _stand_ins: Background,
    servers: Servers,
    world: World,
    http_port: u16,
    https_port: u16,
}

fn set_up() -> Option<Office> {
    let mut world = machines(&["a"])?;
    let mut servers = Servers::beside(&world, "a");
    let address = servers.address.to_string();
    let made = rcgen::generate_simple_self_signed([OUTSIDE.to_owned(), address.clone()]).unwrap();
    servers.write("server.pem", &made.cert.pem());
    servers.write("server.key", &made.signing_key.serialize_pem());
    servers.start_test_dns();
    servers.start_pebble(json!({}));

    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/cluster/egress.py");
    let mut command = Command::new(require("python3"));
    command.arg(script).arg(servers.path("")).arg(&address);
    let mut stand_ins = Background::start(command);
    let mut next_port = || stand_ins.next_line().trim().parse::<u16>().unwrap();
    let (http_port, https_port) = (next_port(), next_port());

    // The proxy's address is in the machine's network, which was unknown at the first start.
    let proxy = format!("http://ann:p%40ss@{address}:{http_port}");
    let registries = format!("{OUTSIDE}:{https_port},{address}:{https_port}");
    world.set_variable("HTTP_PROXY", &proxy);
    world.set_variable("HTTPS_PROXY", &proxy);
    world.set_variable("NO_PROXY", &address);
    world.set_variable("PONTOON_INSECURE_REGISTRY", &registries);
    world.kill("a");
    world.start("a");
    world.form_cluster(&["a"]);
    Some(Office { _stand_ins: stand_ins, servers, world, http_port, https_port })
}

impl Office {
    /// The two hosts of each server, with a name for what a check makes there.
    fn hosts(&self) -> [(&'static str, String); 2] {
        [("proxied", OUTSIDE.to_owned()), ("exempt", self.servers.address.to_string())]
    }

    /// Runs `pontoon`. `CA_FILE` in the line stands for the servers' certificate.
    fn pontoon(&self, line: &str) -> CommandOutput {
        let line = line.replace("CA_FILE", &self.servers.path("server.pem"));
        self.world.pontoon("a", &split_words(&line))
    }

    fn git(&self, line: &str) {
        let mut command = Command::new(require("git"));
        command.current_dir(self.servers.path("")).env("GIT_CONFIG_GLOBAL", "/dev/null");
        command.args(split_words(line));
        run(command).expect_ok();
    }

    /// Waits for a state of a stack's commit, whose build must not fail meanwhile.
    fn wait_for_commit(&self, stack: &str, state: &str, has_state: impl Fn(&Value) -> bool) {
        wait_until(&format!("the commit of {stack} {state}"), || {
            let object = self.world.api_get("a", &format!("{STACKS}/{stack}"))?;
            let git = &object["status"]["git"];
            assert_eq!(git["buildError"].as_str()?, "");
            has_state(git).then_some(())
        });
    }
}

fn an_image_is_pulled(office: &Office) {
    for (name, host) in office.hosts() {
        office.pontoon(&format!("image pull {host}:{}/{name}:1", office.https_port)).expect_ok();
    }
}

fn a_commit_outlasts_a_busy_forge_and_registry(office: &Office) {
    let port = office.https_port;
    office.servers.write("compose.yaml", COMPOSE);
    office.servers.write("Dockerfile", &format!("FROM {OUTSIDE}:{port}/base:1\n"));
    office.git("init --initial-branch main");
    office.git("add compose.yaml Dockerfile");
    office.git("-c user.name=test -c user.email=test@example.com commit --message first");

    let busy = office.servers.write("busy", "");
    for (name, host) in office.hosts() {
        let url = format!("https://{host}:{port}/git/{name}.git");
        office.pontoon(&format!("deploy --git {url} --git-ca CA_FILE --detach")).expect_ok();
        office.wait_for_commit(name, "waits for the registry", |git| {
            let log = git["log"].to_string();
            log.contains("429 Too Many Requests") && log.contains("trying again")
        });
    }

    fs::remove_file(busy).unwrap();
    for (name, _) in office.hosts() {
        office.wait_for_commit(name, "is built", |git| git["attempt"] != "");
    }
}

fn a_backup_is_saved(office: &Office) {
    let keys = office.servers.write("keys", KEYS);
    let password = office.servers.write("password", "the password of the backups");
    for (name, host) in office.hosts() {
        let target = format!("s3:http://{host}:{}/bucket/{name}", office.http_port);
        let options = format!("--credentials-file {keys} --password-file {password}");
        office.pontoon(&format!("backup setup {target} {options}")).expect_ok();

        // The first scheduled backup may be running.
        wait_until("a backup succeeds", || office.pontoon("backup now").ok.then_some(()));
    }
}

fn a_certificate_is_issued(office: &Office) {
    let (node, root) = (office.world.address("a"), office.servers.path("root.pem"));
    office.world.run_app("a", "web", &Workload::hello().port(8080, 8080));
    for (name, host) in office.hosts() {
        let server = format!("--server https://{host}:{PEBBLE_PORT}/dir --ca-file CA_FILE");
        office.pontoon(&format!("acme enable --accept-terms {server}")).expect_ok();

        let site = format!("{name}.example.com");
        office.servers.set_address(&site, node);
        let rule = format!("--rule={site}/*=web:8080,tls");
        office.world.kubectl("a", &["create", "ingress", name, &rule]).expect_ok();

        let (resolve, url) = (format!("{site}:443:{node}"), format!("https://{site}/"));
        wait_until(&format!("{site} has a certificate of the CA"), || {
            curl(&["--cacert", &root, "--resolve", &resolve, &url]).ok()
        });
    }
}

/// Adding a channel sends a message.
fn a_message_is_sent(office: &Office) {
    let add = |url: String| office.pontoon(&format!("notify add webhook {url}"));
    for (_, host) in office.hosts() {
        add(format!("http://{host}:{}/hook", office.http_port)).expect_ok();
        add(format!("https://{host}:{}/hook --ca CA_FILE", office.https_port)).expect_ok();
    }

    let error = add("https://blocked.test/hook".to_owned()).expect_error();
    assert!(error.contains("through the proxy") && error.contains("403 Forbidden"), "{error}");
}
