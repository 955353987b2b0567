//! Sends requests to a server of its own, and checks what holds for every response.

use std::fs::File;
use std::io::Write;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use pontoon_apiserver::Objects;
use pontoon_http::Body;
use pontoon_rbac::Identity;
use pontoon_store::Store;
use serde_json::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::tests::cluster::TestResponse;
use crate::tests::fake_node::FakeNodes;
use crate::{ApiServer, BuildInfo, ClientLimits};

pub(super) const JSON: &str = "application/json";
/// Stands in a body for the version of the object that was read last. So a seed makes the same
/// bodies whatever has run before it. YAML has to quote it.
pub(super) const LAST_VERSION: &str = "#LAST_VERSION";

/// An error may quote the body of its request, but not many times.
const MAX_ERROR_BYTES: usize = 16 << 20;
/// The one 500 that is meant, because Kubernetes has it: reading a Scale that has no replicas.
const NO_REPLICAS: &str = "the spec replicas field of";
const EVENT_TIMEOUT: Duration = Duration::from_secs(120);

static LOG: LazyLock<Option<File>> =
    LazyLock::new(|| std::env::var_os("PONTOON_FUZZ_LOG").map(|path| File::create(path).unwrap()));

#[derive(Clone)]
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) path: String,
    /// The type of the body or, for reads, of the response.
    pub(super) media_type: &'static str,
    pub(super) body: Vec<u8>,
}

impl Call {
    pub(super) fn new(method: Method, path: &str, media_type: &'static str, body: &Value) -> Self {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        Self { method, path: path.to_owned(), media_type, body }
    }

    pub(super) fn read(path: &str, media_type: &'static str) -> Self {
        Self::new(Method::GET, path, media_type, &Value::Null)
    }

    /// The beginnings of the request and of its response.
    pub(super) fn with(&self, response: &TestResponse) -> String {
        let Self { method, path, media_type, body } = self;
        let (body, code, text) = (String::from_utf8_lossy(body), response.code, response.text());
        format!("{method} {path} ({media_type}) {body:.2000}\n{code} {text:.2000}")
    }
}

pub(super) struct Client {
    pub(super) objects: Objects,
    server: ApiServer,
    seed: u64,
    last_version: String,
    _stop: DropGuard,
}

impl Client {
    /// Starts a server that knows only what the store has.
    pub(super) fn new(store: Store, seed: u64) -> Self {
        let (stop, nodes) = (CancellationToken::new(), Arc::new(FakeNodes::default()));
        let objects = pontoon_webhooks::start(&Objects::new(store), nodes.clone(), &stop);
        let (build, limits) = (BuildInfo::of_version("0.1.0"), ClientLimits::default());
        let server = ApiServer::with_limits(objects.clone(), nodes, build, stop.clone(), limits);
        Self { objects, server, seed, last_version: String::new(), _stop: stop.drop_guard() }
    }

    pub(super) fn restart(&mut self) {
        *self = Self::new(self.objects.store().clone(), self.seed);
    }

    async fn open(&self, call: &Call) -> Response<Body> {
        let body = match str::from_utf8(&call.body) {
            Ok(text) => Bytes::from(text.replace(LAST_VERSION, &self.last_version)),
            Err(_) => Bytes::from(call.body.clone()),
        };
        let header = if call.method == Method::GET { "accept" } else { "content-type" };
        let request = Request::builder().method(&call.method).uri(&call.path);
        let request = request.header(header, call.media_type).body(Full::new(body)).unwrap();
        self.server.handle(Identity::admin(), request).await
    }

    pub(super) async fn send(&mut self, call: &Call) -> TestResponse {
        let start = Instant::now();
        let response = TestResponse::of(self.open(call).await).await;
        self.log(call, &response, start.elapsed());
        let is_meant = call.method == Method::GET && response.text().contains(NO_REPLICAS);
        assert!(response.code < 500 || is_meant, "{}", call.with(&response));
        let is_bounded = response.code < 400 || response.bytes.len() < MAX_ERROR_BYTES;
        assert!(is_bounded, "a long error: {}", call.with(&response));
        if response.header("content-type") == JSON {
            let read = serde_json::from_slice::<Value>(&response.bytes);
            let value = read.unwrap_or_else(|error| panic!("{error}: {}", call.with(&response)));
            if let (&Method::GET, Some(version)) =
                (&call.method, value["metadata"]["resourceVersion"].as_str())
            {
                version.clone_into(&mut self.last_version);
            }
        }
        response
    }

    /// Sends a request that must succeed.
    pub(super) async fn must(&mut self, call: Call) -> TestResponse {
        let response = self.send(&call).await;
        assert!(response.code < 300, "{}", call.with(&response));
        response
    }

    pub(super) async fn get(&mut self, path: &str) -> Value {
        self.must(Call::read(path, JSON)).await.json()
    }

    /// The objects with which a watch begins.
    pub(super) async fn watched(&self, collection: &str) -> Vec<Value> {
        let initial = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
        let path = format!("{collection}?watch=1&allowWatchBookmarks=true&{initial}");
        let mut body = self.open(&Call::read(&path, JSON)).await.into_body();
        let (mut objects, mut received) = (Vec::new(), Vec::new());
        loop {
            while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
                let line = Vec::from_iter(received.drain(..=end));
                let mut event: Value = serde_json::from_slice(&line).unwrap();
                match event["type"].as_str() {
                    Some("BOOKMARK") => return objects,
                    Some("ADDED") => objects.push(event["object"].take()),
                    _ => panic!("{path}: {event}"),
                }
            }
            let frame = tokio::time::timeout(EVENT_TIMEOUT, body.frame()).await.unwrap();
            received.extend_from_slice(frame.unwrap().unwrap().data_ref().unwrap());
        }
    }

    fn log(&self, call: &Call, response: &TestResponse, duration: Duration) {
        let Some(mut file) = LOG.as_ref() else { return };
        let warnings = response.headers.get_all("warning").iter();
        let warnings = warnings.map(|warning| String::from_utf8_lossy(warning.as_bytes()));
        let text = str::from_utf8(&call.body).ok();
        let line = json!({
            "seed": self.seed, "method": call.method.as_str(), "path": call.path,
            "type": call.media_type, "body": text,
            "base64": text.is_none().then(|| STANDARD.encode(&call.body)),
            "code": response.code, "warnings": Vec::from_iter(warnings),
            "response": (call.path != "/openapi/v2").then(|| response.text()),
            "seconds": duration.as_secs_f64(),
        });
        file.write_all(format!("{line}\n").as_bytes()).unwrap();
    }
}
