//! A webhook over HTTPS on loopback, whose behaviour depends on the path.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::rules;

pub(super) struct TestWebhook {
    pub(super) port: u16,
    /// In base64. The certificate is for 127.0.0.1 and the Service `hook` in `default`.
    pub(super) ca_bundle: String,
    state: Arc<State>,
}

struct State {
    /// The paths and the requests.
    calls: Mutex<Vec<(String, Value)>>,
    accepted: AtomicUsize,
    connections: Mutex<JoinSet<()>>,
    pair: Barrier,
}

impl TestWebhook {
    pub(super) async fn start() -> Self {
        let names = ["127.0.0.1", "hook.default.svc"].map(str::to_owned);
        let certified = rcgen::generate_simple_self_signed(names).unwrap();
        let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(pontoon_dial::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certified.cert.der().clone()], key);
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(State {
            calls: Mutex::default(),
            accepted: AtomicUsize::new(0),
            connections: Mutex::default(),
            pair: Barrier::new(2),
        });
        tokio::spawn(serve(listener, acceptor, Arc::clone(&state)));
        Self { port, ca_bundle: STANDARD.encode(certified.cert.pem()), state }
    }

    pub(super) fn client_config(&self, path: &str) -> Value {
        json!({"url": format!("https://127.0.0.1:{}/{path}", self.port), "caBundle": self.ca_bundle})
    }

    /// A webhook for ConfigMaps, but for these fields. It is named after its path.
    pub(super) fn webhook(&self, path: &str, fields: &Value) -> Value {
        let mut webhook = json!({
            "name": format!("{}.example.com", path.replace('/', "-")),
            "clientConfig": self.client_config(path),
            "rules": rules("", "v1", "configmaps"),
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        });
        pontoon_model::patch::merge(&mut webhook, fields).unwrap();
        webhook
    }

    /// The paths and the requests since the last time.
    pub(super) fn take_calls(&self) -> Vec<(String, Value)> {
        std::mem::take(&mut self.state.calls.lock())
    }

    pub(super) fn accepted_connections(&self) -> usize {
        self.state.accepted.load(Ordering::SeqCst)
    }

    pub(super) fn close_connections(&self) {
        self.state.connections.lock().abort_all();
    }
}

async fn serve(listener: TcpListener, acceptor: TlsAcceptor, state: Arc<State>) {
    while let Ok((stream, _)) = listener.accept().await {
        stream.set_nodelay(true).unwrap();
        state.accepted.fetch_add(1, Ordering::SeqCst);
        let (accepting, shared) = (acceptor.accept(stream), Arc::clone(&state));
        state.connections.lock().spawn(async move {
            let Ok(stream) = accepting.await else { return };
            let service =
                hyper::service::service_fn(move |request| respond(Arc::clone(&shared), request));
            http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok();
        });
    }
}

async fn respond(
    state: Arc<State>,
    request: Request<Incoming>,
) -> hyper::Result<Response<Full<Bytes>>> {
    let path = request.uri().path()[1..].to_owned();
    let mut review: Value = serde_json::from_slice(&request.collect().await?.to_bytes()).unwrap();
    let request = review["request"].take();
    state.calls.lock().push((path.clone(), request.clone()));
    let (behaviour, argument) = path.split_once('/').unwrap_or((&path, ""));
    match behaviour {
        "hang" => std::future::pending().await,
        "pair" => _ = state.pair.wait().await,
        "crash" => return Ok(Response::builder().status(502).body("oops".into()).unwrap()),
        "flood" => return Ok(Response::new(vec![b' '; 9 << 20].into())),
        _ => {}
    }
    review["response"] = response(behaviour, argument, &request);
    review["response"]["uid"] = request["uid"].clone();
    Ok(Response::new(review.to_string().into()))
}

fn response(behaviour: &str, argument: &str, request: &Value) -> Value {
    let add = |path: &str, value: Value| {
        let patch =
            STANDARD.encode(json!([{"op": "add", "path": path, "value": value}]).to_string());
        json!({"allowed": true, "patchType": "JSONPatch", "patch": patch})
    };
    let log = request["object"]["data"]["log"].as_str().unwrap_or_default();
    match (behaviour, argument) {
        ("deny", _) => json!({"status": {"code": 403, "message": "no"}, "warnings": ["denied"]}),
        ("warn", _) => {
            json!({"allowed": true, "warnings": ["careful"], "auditAnnotations": {"a": "b"}})
        }
        ("append", letter) => add("/data/log", json!(format!("{log}{letter}"))),
        ("inject", _) => add("/spec/containers/-", json!({"name": "sidecar", "image": "s"})),
        ("size", _) => {
            add("/spec/size", json!(request["object"]["spec"]["size"].as_i64().unwrap() + 1))
        }
        ("bad", "path") => add("/nosuch/x", json!(1)),
        ("bad", "type") => add("/data", json!(1)),
        ("bad", "name") => add("/metadata/name", json!("other")),
        ("bad", "namespace") => add("/metadata/namespace", json!("kube-system")),
        ("convert", _) => {
            let objects = request["objects"].as_array().unwrap().iter().cloned();
            let objects = objects.map(|object| convert(object, &request["desiredAPIVersion"]));
            json!({"result": {"status": "Success"}, "convertedObjects": Vec::from_iter(objects)})
        }
        _ => json!({"allowed": true}),
    }
}

/// `spec.size` of `v1` is `spec.count` in `v2`.
fn convert(mut object: Value, api_version: &Value) -> Value {
    let (from, to) =
        if api_version == "example.com/v1" { ("count", "size") } else { ("size", "count") };
    object["spec"] = json!({to: object["spec"][from]});
    object["apiVersion"] = api_version.clone();
    object
}
