//! Dynamic updates against Knot DNS.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};

use pontoon_acme_state::failure::FailureKind;

use super::*;

const SECRET: &str = "c2VjcmV0LW9mLXRoZS10ZXN0LXdpdGgtMzItYnl0ZXM=";

/// A server with one zone, which the key `acme` may update.
struct Knot {
    process: Child,
    address: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Knot {
    async fn start(zone: &str, records: &str) -> Option<Self> {
        let program = pontoon_test_support::find_program("knotd")?;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().display();
        // Other tests use the ports of 127.0.0.1.
        let free = || {
            let address = TcpListener::bind("127.0.53.1:0").ok()?.local_addr().ok()?;
            UdpSocket::bind(address).ok().map(|_| address)
        };
        let address = (0..100).find_map(|_| free()).unwrap();
        let config = format!(
            "server:\n  rundir: {path}\n  listen: {}@{}\ndatabase:\n  storage: {path}\n\
             key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: {SECRET}\n\
             acl:\n  - id: update\n    key: acme\n    action: update\n\
             zone:\n  - domain: {zone}\n    file: {path}/zone\n    acl: update\n",
            address.ip(),
            address.port()
        );
        std::fs::write(dir.path().join("knot.conf"), config).unwrap();
        let head = "$TTL 60\n@ SOA ns admin 1 60 60 60 60\n@ NS ns\nns A 127.0.53.1\n";
        std::fs::write(dir.path().join("zone"), format!("{head}{records}\n")).unwrap();
        let mut command = Command::new(program);
        command.arg("-c").arg(dir.path().join("knot.conf")).stdout(Stdio::null());
        let knot = Self { process: command.spawn().unwrap(), address, _dir: dir };
        let (config, name) = (knot.config(SECRET), parse(&format!("{zone}.")).unwrap());
        let has_zone = async {
            while !matches!(updater(&config, &[]).zone(&name).await, Ok(Some(_))) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), has_zone).await.unwrap();
        Some(knot)
    }

    fn config(&self, secret: &str) -> DnsConfig {
        let key = TsigKey::parse(&format!("hmac-sha256:acme:{secret}")).unwrap();
        DnsConfig {
            server: self.address.to_string(),
            login: DnsLogin::Key(key),
            wait_seconds: 0,
            all_names: false,
        }
    }

    async fn texts(&self, name: &str) -> Vec<String> {
        let config = self.config(SECRET);
        let reply =
            updater(&config, &[]).ask(&parse(name).unwrap(), RecordType::TXT).await.unwrap();
        let mut texts: Vec<_> =
            reply.answers.iter().map(|record| record.data.to_string()).collect();
        texts.sort();
        texts
    }
}

impl Drop for Knot {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

fn updater<'a>(config: &'a DnsConfig, resolvers: &[SocketAddr]) -> DnsUpdater<'a> {
    DnsUpdater { config, resolvers: Upstream::new(resolvers.to_vec()) }
}

#[tokio::test]
async fn records_are_added_and_removed_with_the_right_key_alone() {
    let Some(knot) = Knot::start("example.com", "_acme-challenge.a TXT other").await else {
        return;
    };
    let (config, name) = (knot.config(SECRET), "_acme-challenge.a.example.com.");
    let right = updater(&config, &[]);
    let records = [
        right.locate("*.a.example.com", "one".into()).await.unwrap(),
        right.locate("a.example.com", "two".into()).await.unwrap(),
    ];
    let wrong = knot.config("d3Jvbmc=");
    let failure = updater(&wrong, &[]).add(&records).await.unwrap_err();
    assert!(failure.message.contains("check the key acme"), "{failure}");
    assert_eq!(knot.texts(name).await, ["other"]);
    // A new leader may repeat either step.
    for _ in 0..2 {
        right.add(&records).await.unwrap();
        assert_eq!(knot.texts(name).await, ["one", "other", "two"]);
    }
    for _ in 0..2 {
        right.remove(&records).await.unwrap();
        assert_eq!(knot.texts(name).await, ["other"]);
    }
}

#[tokio::test]
async fn cnames_delegate_the_record() {
    let own = "_acme-challenge.shop CNAME shop.acme\n*.apps CNAME cdn.example.net.\n\
               _acme-challenge.loop CNAME _acme-challenge.loop";
    let Some(ours) = Knot::start("example.com", own).await else { return };
    let delegation = "_acme-challenge CNAME _acme-challenge.shop.example.com.";
    let Some(theirs) = Knot::start("example.org", delegation).await else { return };
    let config = ours.config(SECRET);
    let updater = updater(&config, &[theirs.address]);
    for (host, name) in [
        ("shop.example.com", "shop.acme.example.com."),
        ("*.example.org", "shop.acme.example.com."),
        ("*.apps.example.com", "_acme-challenge.apps.example.com."),
        ("loop.example.com", "_acme-challenge.loop.example.com."),
    ] {
        let record = updater.locate(host, "text".into()).await.unwrap();
        assert_eq!((record.zone.as_str(), record.name.as_str()), ("example.com.", name));
    }
    let failure = updater.locate("www.example.org", "text".into()).await.unwrap_err();
    assert!(failure.kind == FailureKind::Refused && failure.message.contains("CNAME"), "{failure}");
}

#[test]
fn a_server_has_a_default_port() {
    assert_eq!(host_and_port("ns.example.com"), Ok(("ns.example.com".into(), 53)));
    assert_eq!(host_and_port("[::1]:5353"), Ok(("[::1]".into(), 5353)));
    assert_eq!(host_and_port("::1"), Ok(("::1".into(), 53)));
    assert!(["", "a:b", "a:70000", "a/b"].iter().all(|server| host_and_port(server).is_err()));
}
