//! An engine in memory, which keeps what it is asked to create, and remembers the requests.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pontoon_http::percent;
use serde_json::{Value, json};
use tokio::net::UnixListener;

use crate::DockerEngine;

/// A request that changes something: method, path without version and query, and body.
pub(super) type EngineChange = (Method, String, Value);

#[derive(Clone, Default)]
pub(super) struct MockEngine(Arc<Mutex<MockState>>);

#[derive(Default)]
struct MockState {
    /// Answers to `GET` by path.
    answers: BTreeMap<String, Value>,
    /// What was created, by kind: `services`, `networks` and so on.
    objects: BTreeMap<String, Vec<Value>>,
    changes: Vec<EngineChange>,
}

impl MockEngine {
    /// An engine that answers so to some paths.
    pub(super) fn new(answers: &Value) -> Self {
        let answers = answers.as_object().unwrap().clone().into_iter().collect();
        Self(Arc::new(Mutex::new(MockState { answers, ..MockState::default() })))
    }

    /// Serves a socket in the directory, and returns a client.
    pub(super) async fn start(&self, directory: &Path, name: &str) -> DockerEngine {
        let socket = directory.join(name);
        let listener = UnixListener::bind(&socket).unwrap();
        let mock = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mock = mock.clone();
                let service = service_fn(move |request| {
                    let mock = mock.clone();
                    async move { Ok::<_, Infallible>(mock.handle(request).await) }
                });
                let connection =
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                tokio::spawn(connection);
            }
        });
        DockerEngine::connect(&socket).await.unwrap()
    }

    /// Takes the changes that were asked for since the last time.
    pub(super) fn take_changes(&self) -> Vec<EngineChange> {
        std::mem::take(&mut self.0.lock().changes)
    }

    async fn handle(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let method = request.method().clone();
        let path: String = percent::decode(request.uri().path()).unwrap();
        let path = match path[1..].split_once('/') {
            Some((version, rest)) if version.starts_with("v1.") => format!("/{rest}"),
            _ => path.clone(),
        };
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
        let answer = self.0.lock().answer(&method, &path, &body);
        if method != Method::GET {
            self.0.lock().changes.push((method, path, body));
        }
        let (status, answer) = match answer {
            Some(answer) => (StatusCode::OK, answer),
            None => (StatusCode::NOT_FOUND, json!({"message": "not found"})),
        };
        let response = Response::builder().status(status).header("Api-Version", "1.50");
        response.body(Full::new(answer.to_string().into())).unwrap()
    }
}

impl MockState {
    fn answer(&mut self, method: &Method, path: &str, body: &Value) -> Option<Value> {
        if let Some(answer) = self.answers.get(path).filter(|_| method == Method::GET) {
            return Some(answer.clone());
        }
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        let kind = segments[0];
        match (method.as_str(), &segments[1..]) {
            ("GET", []) if kind == "_ping" => Some(json!("OK")),
            ("GET", []) => Some(json!(self.objects.get(kind).cloned().unwrap_or_default())),
            ("POST", ["create"]) => {
                let name = &body["Name"];
                let mut object = json!({"ID": name, "Version": {"Index": 1}, "Spec": body});
                if kind == "networks" {
                    object = body.clone();
                    object["Id"] = name.clone();
                }
                self.objects.entry(kind.to_owned()).or_default().push(object);
                Some(json!({"ID": name, "Warnings": null}))
            }
            _ => None,
        }
    }
}
