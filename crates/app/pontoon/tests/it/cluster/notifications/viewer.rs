//! What a user with the role `view` in one namespace gets on the port of the Kubernetes API.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::Cluster;
use crate::harness::require;
use crate::world::{CURL_FOR_REFUSAL, run, text};

/// Requests that an administrator may send, and that change nothing.
const FORBIDDEN: [(&str, &str, &str); 13] = [
    ("GET", "problems?namespace=bank", ""),
    ("GET", "changes?namespace=nowhere", ""),
    ("GET", "logs?namespace=bank&tail=1", ""),
    ("PUT", "channels/shop/none", "{}"),
    ("POST", "channels/shop/none/test", ""),
    ("DELETE", "channels/kube-system/none", ""),
    ("PUT", "silences", r#"{"namespace": "shop", "seconds": 0}"#),
    ("GET", "users", ""),
    ("DELETE", "users/nobody", ""),
    ("POST", "join-token", r#"{"role": "worker", "rotate": false}"#),
    ("GET", "backups", ""),
    ("POST", "volumes/shop/none/restore?backup=latest", ""),
    ("POST", "volumes/bank/none/restore?backup=latest", ""),
];

/// Writes the certificate and the key of a kubeconfig to one file.
fn identity(kubeconfig: &Path) -> PathBuf {
    let (content, file) =
        (fs::read_to_string(kubeconfig).unwrap(), kubeconfig.with_extension("pem"));
    let pems = ["client-certificate-data: ", "client-key-data: "].map(|field| {
        let value = content.lines().find_map(|line| line.trim().strip_prefix(field)).unwrap();
        BASE64_STANDARD.decode(value.trim_matches('"')).unwrap()
    });
    fs::write(&file, pems.concat()).unwrap();
    file
}

/// Adds a user with the role `view` in a namespace, and returns her identity.
pub(in crate::cluster) fn add(cluster: &Cluster, name: &str, namespace: &str) -> PathBuf {
    let file = cluster.world.machine_dir("a").join(name);
    let line = format!("user add {name} --role view -n {namespace} --file {}", file.display());
    cluster.pontoon(&line).expect_ok();
    identity(&file)
}

/// The status and the body of the answer.
pub(in crate::cluster) fn request(
    cluster: &Cluster,
    user: &Path,
    (method, path, body): (&str, &str, &str),
) -> (u16, String) {
    let address = cluster.world.address(cluster.manager());
    let mut curl = Command::new(require("curl"));
    curl.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "60", "--cert"]).arg(user);
    curl.args(["--request", method, "--write-out", "\n%{http_code}"]);
    if !body.is_empty() {
        curl.args([CURL_FOR_REFUSAL, "--header", "Content-Type: application/json", "--data", body]);
    }
    curl.arg(format!("https://{address}:6443/pontoon/v1/{path}"));

    let answer = run(curl).expect_ok().out;
    let (body, status) = answer.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), body.to_owned())
}

pub(super) fn sees_only_her_namespace(cluster: &Cluster) {
    let eve = add(cluster, "eve", "shop");
    let admin = identity(&cluster.world.data_dir("a").join("admin.kubeconfig"));

    let (status, lines) = request(cluster, &eve, ("GET", "logs?namespace=shop&name=cart", ""));
    assert!(status == 200 && lines.contains("no stock"), "{status} {lines}");
    for sent in FORBIDDEN {
        let (status, body) = request(cluster, &eve, sent);
        assert!(status == 403 && body.contains("eve"), "{sent:?}: {status} {body}");
        let (status, body) = request(cluster, &admin, sent);
        assert!(matches!(status, 200 | 400 | 404 | 422), "{sent:?}: {status} {body}");
    }

    let namespaces = |user: &Path, list: &str, query: &str| {
        let (status, body) = request(cluster, user, ("GET", &format!("{list}{query}"), ""));
        assert_eq!(status, 200, "{list}: {body}");
        let answer: Value = serde_json::from_str(&body).unwrap();
        let items = answer[list].as_array().unwrap().iter();
        json!(BTreeSet::from_iter(items.map(|item| text(&item["namespace"]))))
    };
    assert_eq!(namespaces(&admin, "problems", ""), json!(["bank", "shop"]));
    assert_eq!(namespaces(&eve, "problems", ""), json!(["shop"]));
    assert_eq!(namespaces(&eve, "changes", "?since=2000-01-01T00:00:00Z"), json!(["shop"]));
    assert_eq!(namespaces(&admin, "channels", ""), json!(["kube-system", "shop"]));
    assert_eq!(namespaces(&eve, "channels", ""), json!([]));
    assert_eq!(namespaces(&admin, "silences", ""), json!(["bank"]));
    assert_eq!(namespaces(&eve, "silences", ""), json!([]));
}
