//! The CA and the DNS servers of the tests: pebble, its test server and Knot. They run on the host,
//! at its address in the network of one test's machines.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use serde_json::{Value, json};

use crate::harness::require;
use crate::world::{World, run, wait_until};

pub(in crate::cluster) const PEBBLE_PORT: u16 = 14000;
const MANAGEMENT_PORT: u16 = 15000;
pub(super) const DNS_PORT: u16 = 8053;
const DNS_MANAGEMENT_PORT: u16 = 8055;
pub(super) const CLOUDFLARE_PORT: u16 = 8443;
/// The secret of the TSIG key `acme`, and of the external account `tester`.
pub(super) const SECRET: &str = "c2VjcmV0LW9mLXRoZS10ZXN0LXdpdGgtMzMtYnl0ZXMu";

/// Servers with their files. They are killed when this is dropped.
pub(in crate::cluster) struct Servers {
    pub address: Ipv4Addr,
    dir: tempfile::TempDir,
    processes: Vec<Child>,
}

impl Servers {
    /// No servers yet, but their certificate `server.pem` with the key `server.key`.
    pub(in crate::cluster) fn beside(world: &World, machine: &str) -> Self {
        let [a, b, c, _] = world.address(machine).octets();
        let address = Ipv4Addr::new(a, b, c, 1);
        let servers = Self { address, dir: tempfile::tempdir().unwrap(), processes: Vec::new() };
        let made = rcgen::generate_simple_self_signed([address.to_string()]).unwrap();
        servers.write("server.pem", &made.cert.pem());
        servers.write("server.key", &made.signing_key.serialize_pem());
        servers
    }

    pub(in crate::cluster) fn path(&self, file: &str) -> String {
        self.dir.path().join(file).to_str().unwrap().to_owned()
    }

    /// Writes a file, and returns its path.
    pub(in crate::cluster) fn write(&self, file: &str, content: &str) -> String {
        fs::write(self.path(file), content).unwrap();
        self.path(file)
    }

    fn at(&self, port: u16) -> String {
        format!("{}:{port}", self.address)
    }

    fn spawn(&mut self, mut command: Command, ports: &[u16]) {
        let name = Path::new(command.get_program()).file_name().unwrap();
        let log: PathBuf = self.dir.path().join(name).with_extension("log");
        let file = File::create(&log).unwrap();
        let process = command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        self.processes.push(process);
        for port in ports {
            wait_until(&format!("{command:?} listens"), || {
                let exit = self.processes.last_mut().unwrap().try_wait().unwrap();
                assert_eq!(exit, None, "{}", fs::read_to_string(&log).unwrap());
                TcpStream::connect((self.address, *port)).ok()
            });
        }
    }

    /// Starts pebble with these further settings, and saves its root as `root.pem`.
    pub(in crate::cluster) fn start_pebble(&mut self, mut settings: Value) {
        settings["listenAddress"] = json!(self.at(PEBBLE_PORT));
        settings["managementListenAddress"] = json!(self.at(MANAGEMENT_PORT));
        settings["certificate"] = json!(self.path("server.pem"));
        settings["privateKey"] = json!(self.path("server.key"));
        settings["httpPort"] = json!(80);
        let config = self.write("pebble.json", &json!({"pebble": settings}).to_string());
        let mut command = Command::new(require("pebble"));
        command.args(["-strict", "-config", &config, "-dnsserver", &self.at(DNS_PORT)]);
        command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "25");
        self.spawn(command, &[PEBBLE_PORT, MANAGEMENT_PORT]);
        let url = format!("https://{}/roots/0", self.at(MANAGEMENT_PORT));
        let root = curl(&["--cacert", &self.path("server.pem"), &url]).unwrap();
        self.write("root.pem", &root);
    }

    /// How many lines of pebble's log have this text.
    pub(super) fn logged(&self, text: &str) -> usize {
        fs::read_to_string(self.path("pebble.log")).unwrap().matches(text).count()
    }

    /// Starts a DNS server in which names have no address until [`Servers::set_address`].
    pub(in crate::cluster) fn start_test_dns(&mut self) {
        let mut command = Command::new(require("pebble-challtestsrv"));
        command.args(["-dns01", &self.at(DNS_PORT), "-management", &self.at(DNS_MANAGEMENT_PORT)]);
        command.args(["-defaultIPv4=", "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]);
        self.spawn(command, &[DNS_PORT, DNS_MANAGEMENT_PORT]);
    }

    pub(in crate::cluster) fn set_address(&self, host: &str, address: Ipv4Addr) {
        let body = json!({"host": host, "addresses": [address.to_string()]}).to_string();
        curl(&["--data", &body, &format!("http://{}/add-a", self.at(DNS_MANAGEMENT_PORT))])
            .unwrap();
    }

    /// Starts a stand-in for Cloudflare's API in front of [`Servers::start_test_dns`].
    pub(super) fn start_cloudflare(&mut self) {
        let mut command = Command::new(require("python3"));
        command.args(["-c", include_str!("cloudflare.py")]);
        command.args([self.address.to_string(), CLOUDFLARE_PORT.to_string(), self.path("")]);
        command.arg(format!("http://{}", self.at(DNS_MANAGEMENT_PORT)));
        self.spawn(command, &[CLOUDFLARE_PORT]);
    }

    /// Starts Knot with the zone `example.com`, which the key `acme` may update.
    pub(super) fn start_knot(&mut self) {
        let (dir, address) = (self.dir.path().display(), self.address);
        let head = "$TTL 60\n@ SOA ns admin 1 60 60 60 60\n@ NS ns\n";
        let zone = self.write("zone", &format!("{head}ns A {address}\n"));
        let config = format!(
            "server:\n  rundir: {dir}\n  listen: {address}@{DNS_PORT}\n\
             database:\n  storage: {dir}\n\
             key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: {SECRET}\n\
             acl:\n  - id: update\n    key: acme\n    action: update\n\
             zone:\n  - domain: example.com\n    file: {zone}\n    acl: update\n"
        );
        let mut command = Command::new(require("knotd"));
        command.args(["-c", &self.write("knot.conf", &config)]);
        self.spawn(command, &[DNS_PORT]);
        wait_until("Knot has its zone", || {
            self.dig("example.com", "SOA").contains("admin").then_some(())
        });
    }

    /// The records of a name, a line each.
    pub(super) fn dig(&self, name: &str, record_type: &str) -> String {
        let mut command = Command::new(require("dig"));
        let (server, port) = (format!("@{}", self.address), DNS_PORT.to_string());
        command.args([&server, "-p", &port, "+short", "+tcp", name, record_type]);
        run(command).expect_ok().out
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            process.kill().ok();
            process.wait().ok();
        }
        if std::thread::panicking() {
            let log = fs::read_to_string(self.path("pebble.log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().filter(|line| !line.contains("nonce")).collect();
            let end = &lines[lines.len().saturating_sub(30)..];
            eprintln!("--- the end of pebble's log\n{}", end.join("\n"));
        }
    }
}

/// The output of a request that succeeds, or else curl's message.
pub(in crate::cluster) fn curl(args: &[&str]) -> Result<String, String> {
    let mut command = Command::new(require("curl"));
    command.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "10"]);
    command.args(args);
    let result = run(command);
    if result.ok { Ok(result.out) } else { Err(result.err) }
}
