//! An aggregated API server on loopback, behind a Service. As real ones do, it accepts only client
//! certificates from the CAs in the ConfigMap. It answers with a description of the request.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use pontoon_apiserver::{Objects, WriteOptions, WrittenPart};
use pontoon_dial::tls::provider;
use pontoon_http::{Body, full};
use pontoon_model::resource::{CONFIG_MAPS, PODS};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

use super::cluster::{TestCluster, pod};
use super::fake_node::LOOPBACK_POD;
use crate::body;

pub(super) struct ExtensionServer {
    objects: Objects,
    key: rcgen::CertifiedKey<rcgen::KeyPair>,
    port: u16,
    /// Whether its discovery fails.
    pub(super) is_broken: AtomicBool,
    /// Whether it never answers.
    pub(super) is_silent: AtomicBool,
    /// Whether the namespace `doomed` has its object.
    pub(super) has_object: AtomicBool,
}

/// The data of the ConfigMap; `null` while there is none.
pub(super) async fn trust(objects: &Objects) -> Value {
    let name = "extension-apiserver-authentication";
    let stored = objects.get(CONFIG_MAPS, Some("kube-system"), name).await;
    stored.map_or(Value::Null, |stored| stored.value().unwrap()["data"].clone())
}

impl ExtensionServer {
    pub(super) async fn start(cluster: &TestCluster) -> Arc<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let server = Arc::new(Self {
            objects: cluster.objects.clone(),
            key: rcgen::generate_simple_self_signed(["api.default.svc".to_owned()]).unwrap(),
            port: listener.local_addr().unwrap().port(),
            is_broken: AtomicBool::new(false),
            is_silent: AtomicBool::new(false),
            has_object: AtomicBool::new(true),
        });
        let serving = server.clone();
        tokio::spawn(cluster.shutdown.clone().run_until_cancelled_owned(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(stream));
            }
        }));
        server
    }

    /// An APIService that leads to the Service `api`.
    pub(super) fn api_service(&self, group: &str, version: &str) -> Value {
        json!({
            "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
            "metadata": {"name": format!("{version}.{group}")},
            "spec": {
                "group": group, "version": version,
                "groupPriorityMinimum": 2000, "versionPriority": 200,
                "service": {"namespace": "default", "name": "api"},
                "caBundle": STANDARD.encode(self.key.cert.pem()),
            },
        })
    }

    /// Creates the pod and the Endpoints of the Service `api`. The first endpoint refuses.
    pub(super) async fn add_endpoints(&self, cluster: &TestCluster) {
        let mut subsets = Vec::new();
        for (name, ip, port) in [("dead", "10.244.0.7", 1), ("api", LOOPBACK_POD, self.port)] {
            cluster.create("/api/v1/namespaces/default/pods", pod(name)).await;
            let status = json!({"metadata": {"name": name}, "status": {"podIP": ip}});
            let (part, options) = (WrittenPart::Status, WriteOptions::default());
            self.objects.update(PODS, Some("default"), name, status, part, &options).await.unwrap();
            let address = json!({"ip": ip, "targetRef": {"kind": "Pod", "name": name}});
            subsets.push(json!({"addresses": [address], "ports": [{"port": port}]}));
        }
        let endpoints = json!({"metadata": {"name": "api"}, "subsets": subsets});
        cluster.create("/api/v1/namespaces/default/endpoints", endpoints).await;
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) {
        if self.is_silent.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        let trust = trust(&self.objects).await;
        let Some(bundle) = trust["requestheader-client-ca-file"].as_str() else { return };
        let mut roots = RootCertStore::empty();
        roots
            .add_parsable_certificates(CertificateDer::pem_slice_iter(bundle.as_bytes()).flatten());
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
        let key = PrivatePkcs8KeyDer::from(self.key.signing_key.serialize_der());
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients.build().unwrap())
            .with_single_cert(vec![self.key.cert.der().clone()], key.into())
            .unwrap();
        let Ok(stream) = TlsAcceptor::from(Arc::new(config)).accept(stream).await else { return };
        let service = service_fn(move |request| {
            let server = self.clone();
            async move { Ok::<_, io::Error>(respond(request, &server).await) }
        });
        let http = hyper::server::conn::http1::Builder::new();
        drop(http.serve_connection(TokioIo::new(stream), service).with_upgrades().await);
    }
}

async fn respond(request: Request<Incoming>, server: &ExtensionServer) -> Response<Body> {
    let is_broken = server.is_broken.load(Ordering::SeqCst);
    let response = Response::builder().header("content-type", "application/json");
    let (uri, empty) = (request.uri().clone(), full(Bytes::new()));
    let document = match Vec::from_iter(uri.path().split('/').skip(1))[..] {
        ["apis", _, _] if is_broken => return response.status(500).body(empty).unwrap(),
        ["apis", group, version] => json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{group}/{version}"),
            "resources": [
                {"name": "flunders/status", "namespaced": true, "kind": "Flunder", "verbs": ["get"]},
                {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder", "verbs": ["delete", "get", "list"], "shortNames": ["fl"]},
            ],
        }),
        ["openapi", "v3"] => {
            let url = json!({"serverRelativeURL": "/openapi/v3/apis/wardle.test/v1?hash=1"});
            json!({"paths": {"apis/wardle.test/v1": url}})
        }
        [.., "doomed", "flunders"] => {
            let item = server
                .has_object
                .load(Ordering::SeqCst)
                .then(|| json!({"metadata": {"name": "a"}}));
            json!({"items": Vec::from_iter(item)})
        }
        [.., "doomed", "flunders", "a"] if request.method() == "DELETE" => {
            let has_finalizer = uri.query() != Some("propagationPolicy=Background");
            server.has_object.store(has_finalizer, Ordering::SeqCst);
            json!({})
        }
        [.., "moved"] => return response.status(302).header("location", "/").body(empty).unwrap(),
        [.., "echo"] => {
            tokio::spawn(async move {
                let upgraded = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
                let (mut read, mut write) = tokio::io::split(upgraded);
                drop(tokio::io::copy(&mut read, &mut write).await);
            });
            let response = response.status(101).header("connection", "upgrade");
            return response.header("upgrade", "echo").body(empty).unwrap();
        }
        _ if uri.query() == Some("watch=1") => {
            let events = stream::iter([Ok(Bytes::from("event\n"))]).chain(stream::pending());
            return response.body(body::stream(events)).unwrap();
        }
        _ => describe(request).await,
    };
    response.header("set-cookie", "a=b").body(full(document.to_string())).unwrap()
}

async fn describe(request: Request<Incoming>) -> Value {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let headers =
        head.headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
    let mut headers = Vec::from_iter(headers.filter(|line| !line.starts_with("content-length")));
    headers.sort();
    json!({
        "apiVersion": "wardle.test/v1", "kind": "Flunder", "metadata": {"name": "described"},
        "request": format!("{} {} {}", head.method, head.uri, String::from_utf8_lossy(&body)),
        "headers": headers,
    })
}
