//! Both servers, and the differences between their answers.

use std::time::{Duration, Instant};

use http::{Method, Request};
use serde_json::{Value, json};

use super::answer::Answer;
use super::kube_apiserver::KubeApiserver;
use crate::tests::cluster::{TestCluster, TestResponse, json_request, pod};

pub(super) const CACHE_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const POLL_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Servers {
    reference: KubeApiserver,
    pub(super) ours: TestCluster,
    pub(super) differences: Vec<String>,
}

impl Servers {
    pub(super) fn new(reference: KubeApiserver, ours: TestCluster) -> Self {
        Self { reference, ours, differences: Vec::new() }
    }

    /// Sends each server its request, kube-apiserver the first.
    pub(super) async fn send(&mut self, requests: [Request<String>; 2]) -> [TestResponse; 2] {
        let [theirs, ours] = requests;
        [self.reference.send(theirs).await, self.ours.send(ours).await]
    }

    pub(super) async fn send_same(&mut self, request: Request<String>) -> [TestResponse; 2] {
        self.send([request.clone(), request]).await
    }

    /// Notes the differences, and returns whether kube-apiserver has carried out the request.
    pub(super) fn compare(&mut self, what: &str, [theirs, ours]: &[TestResponse; 2]) -> bool {
        let lines = Answer::of(theirs).differences(&Answer::of(ours));
        self.note(what, &lines, [theirs, ours]);
        theirs.code < 300
    }

    /// Notes these differences between the responses.
    pub(super) fn note(
        &mut self,
        what: &str,
        lines: &[String],
        [theirs, ours]: [&TestResponse; 2],
    ) {
        let reason = |response: &TestResponse| {
            serde_json::from_slice::<Value>(&response.bytes).unwrap_or_default()["message"].take()
        };
        let reasons = match theirs.code == ours.code {
            true => String::new(),
            false => format!(" ({}, here {})", reason(theirs), reason(ours)),
        };
        self.differences.extend(lines.iter().map(|line| format!("{what} {line}{reasons}")));
    }

    /// Creates a namespace that can have pods: no controller runs.
    pub(super) async fn create_namespace(&mut self, name: &str, labels: &Value) {
        let accounts = format!("/api/v1/namespaces/{name}/serviceaccounts");
        for (path, metadata) in [
            ("/api/v1/namespaces", json!({"name": name, "labels": labels})),
            (accounts.as_str(), json!({"name": "default"})),
        ] {
            let request = json_request(Method::POST, path, &json!({"metadata": metadata}));
            for response in self.send_same(request).await {
                assert_eq!(response.code, 201, "{}", response.text());
            }
        }
    }

    /// Waits until kube-apiserver's admission, which reads a cache, knows a namespace's labels.
    pub(super) async fn wait_for_level(&mut self, namespace: &str) {
        let mut probe = pod("probe");
        probe["spec"]["hostPID"] = json!(true);
        let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
        let deadline = Instant::now() + CACHE_TIMEOUT;
        loop {
            let responses = self.send_same(json_request(Method::POST, &path, &probe)).await;
            let [theirs, ours] = responses.map(|response| response.json()["message"].clone());
            if theirs == ours {
                return;
            }
            assert!(Instant::now() < deadline, "{theirs}, here {ours}");
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}
