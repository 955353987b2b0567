//! The sign-in at an issuer, through the dashboard's server.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use futures::future::BoxFuture;
use http::header::SET_COOKIE;
use http::{Method, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_cluster::listen::serve_http;
use pontoon_http::Body;
use pontoon_oidc::FakeIssuer;
use pontoon_store::{BoxedStream, Store, StoreConfig, StoreMember, Transport};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::server::{
    DashboardBackend, DashboardClient, DashboardConnection, DashboardServer, OwnRequest,
};
use crate::{Action, Permissions, respond};

struct NoPeers;

impl Transport for NoPeers {
    fn connect<'a>(&'a self, _: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async { Err(io::Error::other("there is no other member")) })
    }
}

/// Its APIs respond with the user and the groups that they were called for.
struct Echo;

impl DashboardBackend for Echo {
    fn api_port(&self) -> u16 {
        0
    }

    fn ca(&self) -> String {
        String::new()
    }

    fn webhook(
        &self,
        _: Option<IpAddr>,
        _: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>> {
        unreachable!("the tests send no webhook")
    }

    fn permissions(&self, _: &Grant) -> Arc<dyn Permissions> {
        Arc::new(|_: &Action<'_>| false)
    }

    fn is_proxied(&self, _: &str) -> bool {
        false
    }

    fn kubernetes(
        &self,
        client: DashboardClient<'_>,
        _: CancellationToken,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>> {
        self.consul(client, request)
    }

    fn consul(
        &self,
        DashboardClient { grant, .. }: DashboardClient<'_>,
        _: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(std::future::ready(respond::json(json!([grant.user, grant.groups]).to_string())))
    }

    fn audit(&self, _: DashboardClient<'_>, _: &OwnRequest<'_>) {}

    fn managers(&self, _: &Ledger) -> Vec<(String, SocketAddr)> {
        Vec::new()
    }
}

struct Dashboard {
    objects: Objects,
    sessions: Arc<Sessions>,
    oidc: Arc<OidcSignIn>,
    server: Arc<DashboardServer>,
    _dir: TempDir,
}

impl Dashboard {
    async fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 2377));
        let store = Store::open(StoreConfig::new(dir.path(), 1), Arc::new(NoPeers)).await.unwrap();
        store.bootstrap(StoreMember { id: 1, name: "a".to_owned(), address }).await.unwrap();
        let objects = Objects::new(store.clone());
        objects.bootstrap().await.unwrap();
        let sessions = Sessions::new(store, "a".to_owned(), CancellationToken::new());
        let oidc = OidcSignIn::new(objects.clone());
        let server =
            DashboardServer::new("c", sessions.clone(), oidc.clone(), Arc::new(Echo), vec![]);
        Self { objects, sessions, oidc, server, _dir: dir }
    }

    async fn set(&self, annotations: Value) {
        let body = json!({"metadata": {"name": NAMESPACE_SYSTEM, "annotations": annotations}});
        let (part, options) = (WrittenPart::None, WriteOptions::default());
        self.objects
            .update(NAMESPACES, None, NAMESPACE_SYSTEM, body, part, &options)
            .await
            .unwrap();
    }

    async fn send(&self, request: http::request::Builder, body: &Value) -> Response<Value> {
        let (near, far) = tokio::io::duplex(64 << 10);
        let connection =
            Arc::new(DashboardConnection { address: None, on_signed_in: Box::new(|| ()) });
        let server = Arc::clone(&self.server);
        tokio::spawn(serve_http(far, move |r| Arc::clone(&server).handle(connection.clone(), r)));
        let body = pontoon_http::full(body.to_string());
        let request = request.header(HOST, "page.example:6444").body(body).unwrap();
        let (response, _open) = pontoon_http::client::send(Box::new(near), request).await.unwrap();
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        Response::from_parts(head, serde_json::from_slice(&body).unwrap())
    }

    async fn call(&self, method: Method, path: &str, body: &Value) -> Response<Value> {
        self.send(Request::builder().method(method).uri(path), body).await
    }

    /// Begins a sign-in, and returns what the tab has when it is back.
    async fn visit(&self, issuer: &FakeIssuer) -> Value {
        let departure = self.call(Method::POST, "/ui/oidc", &json!({})).await.into_body();
        let url = departure["url"].as_str().unwrap();
        assert!(url.contains("redirect_uri=https%3A%2F%2Fpage.example%3A6444%2Fui%2Fsigned-in&"));
        let (code, state) = issuer.authorize(url);
        json!({"code": code, "state": state, "verifier": departure["verifier"]})
    }

    /// Calls the Kubernetes API with the session of this response.
    async fn whoami(&self, signed_in: &Response<Value>) -> Response<Value> {
        let cookie = signed_in.headers()[SET_COOKIE].to_str().unwrap().split(';').next().unwrap();
        let key = signed_in.body()["key"].as_str().unwrap();
        let request = Request::get("/api").header("cookie", cookie).header("x-pontoon-key", key);
        self.send(request, &Value::Null).await
    }
}

#[tokio::test]
async fn a_code_becomes_a_session_of_its_user_until_the_settings_change() {
    let (dashboard, issuer) = tokio::join!(Dashboard::start(), FakeIssuer::start());
    assert_eq!(*dashboard.call(Method::GET, "/ui/oidc", &Value::Null).await.body(), json!({}));
    assert_eq!(dashboard.call(Method::POST, "/ui/oidc", &Value::Null).await.status(), 401);
    dashboard.set(json!(issuer.annotations())).await;
    assert!(
        dashboard.call(Method::GET, "/ui/oidc", &Value::Null).await.body()["issuer"].is_string()
    );
    issuer.edit("/user", |user| user["groups"] = json!(["dev"]));

    let callback = dashboard.visit(&issuer).await;
    let foreign = Request::post("/ui/session").header("origin", "https://other.example");
    assert_eq!(dashboard.send(foreign, &callback).await.status(), 403);
    let mut of_other_tab = dashboard.visit(&issuer).await;
    of_other_tab["code"] = json!("made-up");
    assert_eq!(dashboard.call(Method::POST, "/ui/session", &of_other_tab).await.status(), 401);
    let signed_in = dashboard.call(Method::POST, "/ui/session", &callback).await;
    assert_eq!(*dashboard.whoami(&signed_in).await.body(), json!(["oidc:eve", ["oidc:dev"]]));
    assert_eq!(dashboard.call(Method::POST, "/ui/session", &callback).await.status(), 401);

    let admin = Grant { user: "admin".to_owned(), groups: Vec::new(), lifetime: None };
    let link = json!({"once": dashboard.sessions.create_link(&admin, 300, "").await.unwrap()});
    let by_link = dashboard.call(Method::POST, "/ui/session", &link).await;
    dashboard.oidc.end_outdated(&dashboard.sessions).await.unwrap();
    assert_eq!(dashboard.whoami(&signed_in).await.status(), 200);
    dashboard.set(json!({})).await;
    dashboard.oidc.end_outdated(&dashboard.sessions).await.unwrap();
    assert_eq!(dashboard.whoami(&signed_in).await.status(), 401);
    assert_eq!(dashboard.whoami(&by_link).await.status(), 200);
}

#[tokio::test]
async fn a_confidential_client_has_its_secret_in_a_secret() {
    let (dashboard, issuer) = tokio::join!(Dashboard::start(), FakeIssuer::start());
    dashboard.set(json!(issuer.annotations())).await;
    issuer.edit("/client", |client| client["secret"] = json!("hush"));
    let refused =
        dashboard.call(Method::POST, "/ui/session", &dashboard.visit(&issuer).await).await;
    assert!(refused.body()["message"].as_str().unwrap().contains("invalid_client"));
    let secret = json!({"metadata": {"name": SECRET.0}, "stringData": {SECRET.1: "hush\n"}});
    let options = WriteOptions::default();
    dashboard.objects.create(SECRETS, Some(NAMESPACE_SYSTEM), secret, &options).await.unwrap();
    let signed_in =
        dashboard.call(Method::POST, "/ui/session", &dashboard.visit(&issuer).await).await;
    assert_eq!(signed_in.body()["user"], "oidc:eve");
}
