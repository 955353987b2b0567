//! Differential tests of DNS: `dig` sends the same queries to the real Consul and to this server,
//! which have the same registrations. Skipped without both binaries.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures::{StreamExt, future, stream};
use pontoon_test_support::free_address;
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::{TIMEOUT, fixture, serve};
use crate::tests::consul_binary::consul;

/// The bodies of catalog registrations for both servers, one per line.
const REGISTRATIONS: &str = include_str!("registrations.jsonl");
/// The bodies of prepared queries, one per line.
const QUERIES: &str = include_str!("queries.jsonl");
/// The arguments of `dig`, one query per line; `#` starts a comment. The prefix `=` compares only
/// the number of answers, for queries with a random selection. The prefix `!` expects different
/// responses, for the reason in the comment above the query.
const QUESTIONS: &str = include_str!("questions.txt");
/// How many queries are sent at a time, each by two processes.
const CONCURRENT_QUESTIONS: usize = 4;
/// The address of the node `one` on this server. It replaces Consul's in the compared output.
const PONTOON_ADDRESS: &str = "10.0.0.1";
/// The address of the node `one` on Consul.
const CONSUL_ADDRESS: &str = "127.0.0.1";

/// A running Consul, which is killed on drop.
struct ConsulProcess {
    http: SocketAddr,
    dns: SocketAddr,
    _process: Child,
    _dir: TempDir,
}

impl ConsulProcess {
    async fn start(binary: &Path) -> ConsulProcess {
        let dir = tempfile::tempdir().unwrap();
        let [dns, http, lan, wan, server] = [(); 5].map(|()| free_address().port());
        let config = json!({
            "datacenter": "dc1", "node_name": "one", "bind_addr": CONSUL_ADDRESS,
            "server": true, "bootstrap_expect": 1, "data_dir": dir.path().join("data"),
            "ports": {"dns": dns, "http": http, "serf_lan": lan, "serf_wan": wan, "server": server},
            "disable_update_check": true,
            // By default it waits for another leader for up to ten seconds.
            "performance": {"raft_multiplier": 1},
        });
        let file = dir.path().join("config.json");
        std::fs::write(&file, config.to_string()).unwrap();
        let process = Command::new(binary)
            .args(["agent".as_ref(), "-config-file".as_ref(), file.as_os_str()])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let [http, dns] = [http, dns].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let consul = ConsulProcess { http, dns, _process: process, _dir: dir };
        let mut tries = tokio::time::interval(Duration::from_millis(100));
        let ready = async {
            while !consul.send("GET", "/v1/catalog/nodes", "").await.contains("\"one\"") {
                tries.tick().await;
            }
        };
        tokio::time::timeout(TIMEOUT, ready).await.expect("consul elects a leader");
        consul
    }

    /// Sends an HTTP request. The response is empty while Consul does not listen yet.
    async fn send(&self, method: &str, path: &str, body: &str) -> String {
        let Ok(mut stream) = TcpStream::connect(self.http).await else { return String::new() };
        let length = body.len();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.write_all(body.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    /// Sends an HTTP request that must succeed.
    async fn write(&self, method: &str, path: &str, body: &str) {
        let response = self.send(method, path, body).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{path} {body}: {response}");
    }
}

/// The parsed output of `dig`, without the order of records.
#[derive(Debug, Default, PartialEq, Eq)]
struct DigOutput {
    status: String,
    flags: String,
    /// The records, each after the name of its section.
    records: BTreeSet<String>,
    /// The number of answers, including duplicates.
    answers: usize,
}

/// Runs `dig` with these arguments.
async fn dig(server: SocketAddr, args: &str) -> DigOutput {
    let port = server.port().to_string();
    let output = Command::new("dig")
        .args(["@127.0.0.1", "-p", &port, "+time=10", "+tries=1", "+nostats"])
        .args(args.split_whitespace())
        .output()
        .await
        .unwrap();
    parse(&String::from_utf8_lossy(&output.stdout))
}

/// Parses the output of `dig`, for example:
///
/// ```text
/// ;; ->>HEADER<<- opcode: QUERY, status: NOERROR, id: 4711
/// ;; flags: qr aa rd; QUERY: 1, ANSWER: 1, AUTHORITY: 0, ADDITIONAL: 1
///
/// ;; ANSWER SECTION:
/// alpha.node.consul.  0  IN  A  10.1.0.1
/// ```
fn parse(text: &str) -> DigOutput {
    let mut output = DigOutput::default();
    let mut section = "";
    // The text after this name, up to the next separator.
    let field = |line: &str, name: &str| {
        let (_, rest) = line.split_once(name)?;
        Some(rest.split([',', ';']).next().unwrap_or("").trim().to_owned())
    };
    for line in text.lines() {
        if let Some(status) = field(line, "status: ") {
            output.status = status;
        } else if let Some(flags) = line.starts_with(";; flags:").then(|| field(line, "flags: ")) {
            output.flags = flags.unwrap_or_default();
        } else if let Some(name) =
            line.strip_prefix(";; ").and_then(|l| l.strip_suffix(" SECTION:"))
        {
            section = name;
        } else if !line.starts_with(';') && !line.is_empty() {
            let mut record: Vec<String> = line.split_whitespace().map(str::to_lowercase).collect();
            // consul. 0 IN SOA ns.consul. hostmaster.consul. SERIAL 3600 600 86400 0
            if record.get(3).is_some_and(|record_type| record_type == "soa") {
                record[6] = "serial".to_owned();
            }
            for field in &mut record {
                if field == CONSUL_ADDRESS {
                    field.replace_range(.., PONTOON_ADDRESS);
                }
            }
            output.answers += usize::from(section == "ANSWER");
            output.records.insert(format!("{section}: {}", record.join(" ")));
        }
    }
    output
}

/// Sends the query in a line of [`QUESTIONS`] to both servers. Returns the responses if they are
/// not as expected.
async fn compare(line: &str, consul: SocketAddr, pontoon: SocketAddr) -> Option<String> {
    let (prefix, args) = match line.split_at(1) {
        (prefix @ ("=" | "!"), args) => (prefix, args),
        _ => ("", line),
    };
    let (theirs, ours) = tokio::join!(dig(consul, args), dig(pontoon, args));
    let are_same = match prefix {
        "=" => (&theirs.status, theirs.answers) == (&ours.status, ours.answers),
        _ => {
            let DigOutput { answers: _, ref records, ref status, ref flags } = theirs;
            (records, status, flags) == (&ours.records, &ours.status, &ours.flags)
        }
    };
    let expects_difference = prefix == "!";
    (are_same == expects_difference)
        .then(|| format!("{line}\n  Consul:  {theirs:?}\n  Pontoon: {ours:?}"))
}

/// Finds the real `consul`. If it or `dig` is missing, reports that the test is skipped.
async fn find_consul() -> Option<PathBuf> {
    let skipped = "the comparison of DNS with Consul";
    let binary = consul(skipped)?;
    if Command::new("dig").arg("-v").output().await.is_ok() {
        return Some(binary);
    }
    pontoon_test_support::skip_or_fail(&format!(
        "{skipped}: dig is not installed (Debian's package bind9-dnsutils)"
    ));
    None
}

#[tokio::test]
async fn dig_output_equals_that_of_consul() {
    let Some(binary) = find_consul().await else { return };
    let consul = ConsulProcess::start(&binary).await;
    let fixture = fixture().await;
    let dns = serve(&fixture.server).await;
    for body in REGISTRATIONS.lines() {
        consul.write("PUT", "/v1/catalog/register", body).await;
        assert!(fixture.put("/v1/catalog/register", body).await, "{body}");
    }
    for body in QUERIES.lines() {
        consul.write("POST", "/v1/query", body).await;
        assert_eq!(fixture.request("POST", "/v1/query", body).await.status, 200, "{body}");
    }
    dns.wait_for_registrations(&fixture).await;
    let questions = QUESTIONS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let failures: Vec<String> = stream::iter(questions)
        .map(|line| compare(line, consul.dns, dns.address))
        .buffered(CONCURRENT_QUESTIONS)
        .filter_map(future::ready)
        .collect()
        .await;
    let count = failures.len();
    assert!(count == 0, "{count} responses are not as expected:\n{}", failures.join("\n"));
}
