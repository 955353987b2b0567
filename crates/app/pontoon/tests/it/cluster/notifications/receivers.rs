//! Where messages go: the real aiosmtpd, ntfy and Alertmanager, and mocks of the other services.
//! They run on the host, at its address in the network of one test's machines.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::kubectl::clients::Background;
use crate::cluster::kubectl::split_words;
use crate::harness::require;
use crate::world::{World, text, wait_until};

pub(super) const PROGRAMS: [&str; 4] = ["aiosmtpd", "ntfy", "prometheus-alertmanager", "python3"];
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/cluster/notifications");
/// That of the mocks, and the password of the mail server.
const TOKEN: &str = "123456:the-token";
const MOCKS: u16 = 8443;
const MAIL: u16 = 2587;
const NTFY: u16 = 2586;
const ALERTMANAGER: u16 = 9093;

pub(super) struct Receivers {
    address: Ipv4Addr,
    dir: PathBuf,
    servers: Vec<Background>,
}

impl Receivers {
    pub(super) fn beside(world: &World) -> Self {
        let [a, b, c, _] = world.address("a").octets();
        let (address, dir) = (Ipv4Addr::new(a, b, c, 1), world.machine_dir("a").join("receivers"));
        fs::create_dir(&dir).unwrap();
        let mut all = Self { address, dir, servers: Vec::new() };

        let certified = rcgen::generate_simple_self_signed([address.to_string()]).unwrap();
        all.write("server.pem", &certified.cert.pem());
        all.write("key.pem", &certified.signing_key.serialize_pem());
        all.write("token", TOKEN);
        all.write("empty.yml", "");
        all.write("inbox", "");
        all.write("alertmanager.json", &all.alertmanager_settings().to_string());

        all.start(NTFY, "ntfy serve --config DIR/empty.yml --log-level error --listen-http HERE");
        all.start(
            ALERTMANAGER,
            "prometheus-alertmanager --config.file DIR/alertmanager.json --storage.path DIR \
             --cluster.listen-address= --web.listen-address HERE",
        );
        let tls = "--tlscert DIR/server.pem --tlskey DIR/key.pem";
        all.start(MAIL, &format!("aiosmtpd -n -l HERE {tls} -c mail.Handler DIR ops {TOKEN}"));
        let topic = format!("http://{address}:{NTFY}/ops");
        all.start(MOCKS, &format!("python3 -B mocks.py DIR {address} {MOCKS} {topic}"));
        all
    }

    /// It passes each alert on at once, and once.
    fn alertmanager_settings(&self) -> Value {
        let url = format!("https://{}:{MOCKS}/alerts", self.address);
        let trust = json!({"tls_config": {"ca_file": self.dir.join("server.pem")}});
        json!({
            "route": {
                "receiver": "all", "group_by": ["..."], "group_wait": "0s", "group_interval": "1s",
            },
            "receivers": [{"name": "all", "webhook_configs": [{"url": url, "http_config": trust}]}],
        })
    }

    fn start(&mut self, port: u16, line: &str) {
        let line = line.replace("HERE", &format!("{}:{port}", self.address));
        let line = line.replace("DIR", self.dir.to_str().unwrap());
        let words = split_words(&line);
        let mut command = Command::new(require(words[0]));
        command.args(&words[1..]).current_dir(SCRIPTS);

        self.servers.push(Background::start(command));
        wait_until(&format!("`{line}` listens"), || TcpStream::connect((self.address, port)).ok());
    }

    /// The arguments of `pontoon notify add` for a channel. An unknown type means a webhook.
    pub(super) fn arguments(&self, channel: &str) -> String {
        let (address, dir) = (self.address, self.dir.display());
        let (mocks, token) =
            (format!("https://{address}:{MOCKS}"), format!("--token-file {dir}/token"));
        let with_tls = match channel {
            "ntfy" => return format!("ntfy http://{address}:{NTFY}/ops"),
            "alertmanager" => return format!("alertmanager http://{address}:{ALERTMANAGER}"),
            "email" => {
                format!("email smtp://{address}:{MAIL} --to ops@shop.test --user ops {token}")
            }
            "slack" => format!("slack {mocks}/services/T0/B0/secret"),
            "discord" => format!("discord {mocks}/api/webhooks/1/secret"),
            "telegram" => format!("telegram {mocks} --to=-1001234 {token}"),
            "heartbeat" => format!("heartbeat {mocks}/heartbeat --every 5s"),
            name => format!("webhook {mocks}/hooks/{name} --name {name} {token}"),
        };
        format!("{with_tls} --ca {dir}/server.pem")
    }

    fn write(&self, file: &str, content: &str) {
        fs::write(self.dir.join(file), content).unwrap();
    }

    pub(super) fn take_down(&self, channel: &str) {
        self.write(&format!("{channel}.down"), "");
    }

    pub(super) fn bring_up(&self, channel: &str) {
        fs::remove_file(self.dir.join(format!("{channel}.down"))).unwrap();
    }

    /// Has a chat refuse its next message, and any other until the time that it names.
    pub(super) fn make_busy(&self, chat: &str) {
        self.write(&format!("{chat}.busy"), "");
    }

    /// The lines of the inbox that are about a channel, and have this field.
    fn records(&self, channel: &str, field: &str) -> Vec<Value> {
        let inbox = fs::read_to_string(self.dir.join("inbox")).unwrap();
        let complete = inbox.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let all = complete.map(|line| serde_json::from_str::<Value>(line).unwrap());
        all.filter(|it| it["channel"] == channel && it.get(field).is_some()).collect()
    }

    /// Each has a `title` and a `text`. Those of chats also have `pings`, and webhooks a `body`.
    pub(super) fn messages(&self, channel: &str) -> Vec<Value> {
        self.records(channel, "title")
    }

    /// The status of each refusal.
    pub(super) fn refusals(&self, channel: &str) -> Vec<u64> {
        self.records(channel, "refused").iter().filter_map(|it| it["refused"].as_u64()).collect()
    }

    /// The objects that a channel's titles name, as often as they do, and sorted. A message and
    /// its all-clear are `shop/cart` and `Resolved: shop/cart`.
    pub(super) fn subjects(&self, channel: &str) -> Vec<String> {
        let mut subjects = Vec::new();
        for title in self.messages(channel).iter().map(|message| text(&message["title"])) {
            let rest = title.trim_start_matches("Resolved: ");
            let prefix = &title[..title.len() - rest.len()];
            let names = match rest.split_once(": ") {
                Some((count, names)) if count.ends_with(" problems") => names,
                Some((name, _verdict)) => name,
                None => continue,
            };
            subjects.extend(names.split(", ").map(|name| format!("{prefix}{name}")));
        }
        subjects.sort();
        subjects
    }
}

impl Drop for Receivers {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let inbox = fs::read_to_string(self.dir.join("inbox")).unwrap_or_default();
            eprintln!("--- what the receivers have got");
            for line in inbox.lines().filter(|line| !line.contains("heartbeat")) {
                eprintln!("{line:.400}");
            }
        }
    }
}
