//! Differential tests: send the same requests to this server and to the real Consul, and compare
//! the responses.
//!
//! `consul_binary.rs` finds the binary; without it the tests are skipped. The test cases are in
//! `differential/*.txt`. `case.rs` describes their format, and `mask.rs` removes what always
//! differs.

// The reference server is Consul 1.8.7, the last version in Debian. Set `PONTOON_CONSUL` to its
// path, and run `cargo xtask test -p consul beside`. In `py-consul`'s own test suite, the tests for
// the service mesh, scripts and agent tokens fail.
//
// With ACLs, unlike Consul, this server lists `SecretID` in `acl/tokens`, computes other `Hash`
// values, applies the permissions at the time that a blocking query responds, and doesn't reveal
// whether a key or service that a token can't access exists.

mod case;
mod mask;
mod reference;

use std::collections::BTreeMap;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::Instant;

use self::case::{Agreement, DifferentialCase};
use self::mask::{Ids, MaskedResponse};
use self::reference::ReferenceConsul;
use super::consul_binary::consul;
use super::{ConsulFixture, ConsulReply, single_node_fixture};

/// The files with test cases. Later ones depend on the state that earlier ones create.
const FILES: &[&str] = &[
    "kv",
    "txn",
    "session",
    "catalog",
    "health",
    "agent",
    "event",
    "query",
    "coordinate",
    "operator",
];
/// How long to retry cases that are marked `eventually`.
const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn responses_equal_those_of_consul() {
    let Some(binary) = consul("the comparison with Consul") else { return };
    let reference = ReferenceConsul::start(&binary).await;
    let fixture = single_node_fixture(reference.server_port).await;
    let mut servers =
        Servers { reference, fixture, ids: Default::default(), variables: Default::default() };
    let (mut failures, mut requests) = (Vec::new(), 0);
    for file in FILES {
        let path = format!("{}/src/tests/differential/{file}.txt", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path).unwrap();
        for case in case::parse(&text).unwrap_or_else(|error| panic!("{path}: {error}")) {
            requests += 1;
            if let Err(message) = servers.compare(&case).await {
                failures.push(format!(
                    "{file}.txt:{} {} {}\n{message}",
                    case.line, case.method, case.path
                ));
            }
        }
    }
    println!("{requests} requests were compared with Consul");
    let count = failures.len();
    assert!(count == 0, "{count} responses are not as expected:\n\n{}", failures.join("\n\n"));
}

#[tokio::test]
async fn keys_of_a_consul_snapshot_are_restored() {
    let Some(binary) = consul("the restore of a Consul snapshot") else { return };
    let reference = ReferenceConsul::start(&binary).await;
    let large_value = vec![b'v'; 500_000];
    for (key, value) in
        [("a?flags=7", b"1".to_vec()), ("b/%C3%BC", Vec::new()), ("large", large_value)]
    {
        let path = format!("/v1/kv/{key}");
        assert_eq!(send(reference.address, "PUT", &path, value).await.text().trim_end(), "true");
    }
    let archive = send(reference.address, "GET", "/v1/snapshot", Vec::new()).await.body;
    let fixture = single_node_fixture(reference.server_port).await;
    assert!(fixture.put("/v1/kv/before", "1").await);
    let session = fixture.create_session("{}").await;
    let response = fixture.request("PUT", "/v1/snapshot", archive).await;
    assert_eq!(response.status, ::http::StatusCode::OK, "{}", response.text());
    // The indexes differ, so they are not compared.
    let entries = |response: ConsulReply| {
        let entries = response.json().as_array().unwrap().clone();
        let fields =
            |entry: &serde_json::Value| ["Key", "Flags", "Value"].map(|name| entry[name].clone());
        entries.iter().map(fields).collect::<Vec<_>>()
    };
    let consul = entries(send(reference.address, "GET", "/v1/kv/?recurse", Vec::new()).await);
    let pontoon = entries(fixture.get("/v1/kv/?recurse").await);
    assert_eq!(pontoon.len(), 3, "`before` is gone");
    assert!(pontoon == consul);
    let info = fixture.get(&format!("/v1/session/info/{session}")).await.json();
    assert_eq!(info[0]["ID"], session, "only keys are replaced");
}

/// Both servers. Arrays have the element for Consul first, and then the one for Pontoon.
struct Servers {
    reference: ReferenceConsul,
    fixture: ConsulFixture,
    /// The IDs in earlier responses, which replace the random IDs by their position.
    ids: [Ids; 2],
    /// The values that cases have saved from responses.
    variables: [BTreeMap<String, String>; 2],
}

impl Servers {
    /// Sends the request of a case to both servers, and checks whether the responses agree.
    async fn compare(&mut self, case: &DifferentialCase) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let responses = [self.send_to_consul(case).await, self.send_to_pontoon(case).await];
            let ids_before = self.ids.clone();
            let masked: Vec<MaskedResponse> = responses
                .iter()
                .zip(&mut self.ids)
                .map(|(response, ids)| MaskedResponse::new(response, ids))
                .collect();
            let result = check(case.expect, &masked[0], &masked[1]);
            if case.expect != Agreement::Same || result.is_err() {
                // IDs in only one of the responses would shift the positions of all later ones.
                self.ids = ids_before;
            }
            if result.is_err() && case.eventually && Instant::now() < deadline {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
            for (name, field) in &case.saved_fields {
                for (variables, response) in self.variables.iter_mut().zip(&responses) {
                    let value = mask::field(response, field).unwrap_or_default();
                    variables.insert(name.clone(), value);
                }
            }
            return result;
        }
    }

    async fn send_to_consul(&self, case: &DifferentialCase) -> ConsulReply {
        let (path, body) = case.path_and_body(&self.variables[0]);
        send(self.reference.address, &case.method, &path, body).await
    }

    async fn send_to_pontoon(&self, case: &DifferentialCase) -> ConsulReply {
        let (path, body) = case.path_and_body(&self.variables[1]);
        self.fixture.request(&case.method, &path, body).await
    }
}

/// Checks whether two responses agree as far as the case expects. If an expected difference has
/// disappeared, that is an error as well, because the case is outdated.
fn check(
    expect: Agreement,
    consul: &MaskedResponse,
    pontoon: &MaskedResponse,
) -> Result<(), String> {
    let is_same = consul == pontoon;
    let is_expected = match expect {
        Agreement::Same => is_same,
        Agreement::OtherMessage => !is_same && consul.head() == pontoon.head(),
        Agreement::Different => !is_same,
    };
    let note = match expect {
        Agreement::Same => "",
        Agreement::OtherMessage => "\n  (expected: the same status with another message)",
        Agreement::Different => "\n  (expected: different responses)",
    };
    match is_expected {
        true => Ok(()),
        false => Err(format!("  consul:  {consul}\n  pontoon: {pontoon}{note}")),
    }
}

/// Sends an HTTP request.
async fn send(
    address: std::net::SocketAddr,
    method: &str,
    path: &str,
    body: Vec<u8>,
) -> ConsulReply {
    let stream = TcpStream::connect(address).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    let connection_task = tokio::spawn(connection);
    let request = ::http::Request::builder().method(method).uri(path).header("host", "consul");
    let request = request.body(Full::new(bytes::Bytes::from(body))).unwrap();
    let (head, body) = sender.send_request(request).await.unwrap().into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    connection_task.abort();
    ConsulReply { status: head.status, headers: head.headers, body }
}
