//! The current context of `kubectl` may be any cluster.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, mpsc};

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;

use super::Laptop;

/// How many connections a stand-in serves.
const CONNECTIONS_MAX: usize = 16;

/// Starts a stand-in that answers each request with this version, and makes it the cluster of
/// kim's `kubectl`. Returns the heads of its requests.
fn start_cluster(laptop: &Laptop, version: &str) -> mpsc::Receiver<String> {
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(pontoon_dial::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = config.with_single_cert(vec![certified.cert.der().clone()], key.into());
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();

    let server = format!("https://{}", listener.local_addr().unwrap());
    let kubeconfig = json!({
        "current-context": "work",
        "contexts": [{"name": "work", "context": {"cluster": "work", "user": "kim"}}],
        "clusters": [{"name": "work", "cluster": {"server": server, "certificate-authority": "ca"}}],
        "users": [{"name": "kim", "user": {"token": "hush-bearer"}}],
    });
    fs::create_dir_all(laptop.path("kim/.kube")).unwrap();
    fs::write(laptop.path("kim/.kube/config"), kubeconfig.to_string()).unwrap();
    fs::write(laptop.path("kim/.kube/ca"), certified.cert.pem()).unwrap();

    let body = json!({"gitVersion": version, "items": []}).to_string();
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let (sender, heads) = mpsc::channel();
    std::thread::spawn(move || {
        for socket in listener.incoming().take(CONNECTIONS_MAX).flatten() {
            let mut stream =
                StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), socket);
            let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            if !head.is_empty() && sender.send(head.join("\n")).is_ok() {
                stream.write_all(response.as_bytes()).ok();
            }
        }
    });
    heads
}

pub(super) fn another_kind_of_cluster_gets_no_token(laptop: &Laptop) {
    let heads = start_cluster(laptop, "v1.36.0+k3s1");
    let token = laptop.path("kim/token");
    fs::write(&token, "hush-git").unwrap();
    let line =
        format!("deploy --git https://git.invalid/shop.git --git-token-file {}", token.display());

    let error = laptop.pontoon_as("kim", &line).expect_error();
    assert!(error.contains("work") && error.contains("doesn't look like a Pontoon"), "{error}");
    let heads = Vec::from_iter(heads.try_iter());
    assert!(heads.len() == 1 && heads[0].starts_with("GET /version "), "{heads:?}");
    assert!(!heads[0].contains("hush"), "{heads:?}");

    let heads = start_cluster(laptop, "v1.36.0+pontoon-0.5.0");
    let error = laptop.pontoon_as("kim", "stack ls").expect_error();
    assert!(error.contains("runs Pontoon 0.5.0") && error.contains("upgrade"), "{error}");
    assert_eq!(heads.try_iter().count(), 1);

    // As a released manager answers behind a proxy without HTTP/2.
    let heads = start_cluster(laptop, "v1.36.0+pontoon-0.6.0");
    laptop.pontoon_as("kim", "stack ls").expect_ok();
    assert!(heads.try_iter().any(|head| head.contains("Bearer hush-bearer")));
}
