//! Sends the same requests to a real kube-apiserver and to this API, and compares the answers: what
//! is stored, with its defaults and generation, what Pod Security says, and everything about custom
//! resources. The objects are in `testdata/reference`, and so is the list of the differences that
//! are meant.

// The reference server is kube-apiserver 1.34.3. Differences without a case: timestamps are stored
// as sent; `yes` and `on` in YAML are strings; another object's `uid` in a patch is a 409; applying
// an unknown field is a 400; applying `null` to a custom field that isn't nullable removes it;
// writes to `/status` don't change who owns other fields; and the response to a write isn't
// converted back from the storage version.
//
// The conformance suites run outside CI, on local machines. To repeat the runs:
// - Kubernetes (446 of 446 at commit 71ab0e42e): build `e2e.test` 1.36.2 from openshift/microshift
//   at 8e16b12fda. Run it with `--provider=skeleton` and the `Conformance` label, eight tests at a
//   time except the serial ones, on a manager and two workers with default settings. The
//   `IPv6DualStack` tests ran at commit 7837f9a4.
// - Serve substitute images from a local mirror. Build `agnhost`, `nonewprivs` and
//   `sample-apiserver` from the same source, and use packaged etcd and nginx. A test expects
//   "Alpine Linux" in `agnhost`'s `/etc/os-release`. Build BusyBox 1.37 from unpatched source,
//   because Debian's drops variables such as `data-1`, which four tests need.
// - Gateway API (HTTP: 38 core and 31 extended tests; gRPC: 16 and 1): use the standard channel of
//   kubernetes-sigs/gateway-api at 4564255, on two machines with a pool of load balancer addresses.
//   `HTTPRouteMultipleGateways` fails without the pool.

mod answer;
mod case;
mod kube_apiserver;
mod scenario;
mod servers;

use std::collections::BTreeSet;
use std::fs;

use pontoon_model::resource;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::cluster::TestCluster;
use case::Case;
use kube_apiserver::KubeApiserver;
use scenario::Scenario;
use servers::Servers;

const CASES: [&str; 5] = ["admission", "kinds", "nulls", "pod-security", "stored-kinds"];

/// The kinds without a case: the scenarios compare the first, and the kube-apiserver of the tests
/// is too old for the others.
const WITHOUT_CASE: [&str; 3] =
    ["CustomResourceDefinition", "MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"];
const SCENARIOS: [&str; 2] = ["definitions", "custom-objects"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Difference {
    why: String,
    /// A part of the manual's line, for a difference that users may notice.
    docs: Option<String>,
    lines: Vec<String>,
}

fn read<T: DeserializeOwned>(name: &str) -> Vec<T> {
    let path = format!("{}/testdata/reference/{name}.yaml", env!("CARGO_MANIFEST_DIR"));
    serde_saphyr::from_str(&fs::read_to_string(path).unwrap()).unwrap()
}

fn cases() -> Vec<Case> {
    CASES.into_iter().flat_map(read).collect()
}

fn differences() -> Vec<Difference> {
    read("differences")
}

#[tokio::test]
async fn the_api_answers_as_kube_apiserver_does() {
    let Some(reference) = KubeApiserver::start().await else { return };
    let mut servers = Servers::new(reference, TestCluster::start().await);
    for (number, case) in cases().iter().enumerate() {
        case.run(&mut servers, number).await;
    }
    let scenarios: Vec<Scenario> = SCENARIOS.into_iter().flat_map(read).collect();
    scenario::run(&scenarios, &mut servers).await;
    let found = servers.differences;
    let meant: Vec<String> = differences().into_iter().flat_map(|one| one.lines).collect();
    let unknown = found.iter().filter(|line| !meant.iter().any(|part| line.contains(part)));
    let unknown: Vec<&str> = unknown.map(String::as_str).collect();
    let gone = meant.iter().filter(|part| !found.iter().any(|line| line.contains(*part)));
    let (unknown, gone) = (unknown.join("\n"), Vec::from_iter(gone));
    assert!(unknown.is_empty() && gone.is_empty(), "new:\n{unknown}\nno longer found: {gone:?}");
}

#[test]
fn each_kind_of_kubernetes_is_compared() {
    let compared: BTreeSet<_> = cases().iter().map(Case::resource).collect();
    for resource in resource::ALL.iter().filter(|resource| resource.group != "pontoon.io") {
        let is_compared = compared.contains(resource) || WITHOUT_CASE.contains(&resource.kind);
        assert!(is_compared, "{resource} has no case");
    }
}

#[test]
fn noticeable_differences_are_documented() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/kubernetes.md");
    let page = fs::read_to_string(path).unwrap();
    for Difference { why, docs, .. } in differences() {
        let Some(docs) = docs else { continue };
        assert!(page.contains(&docs), "docs/reference/kubernetes.md lacks {docs:?} ({why})");
    }
}
