//! The client against a stand-in for what Debian's pebble lacks: ARI, profiles, rate limits, and
//! answers that no CA should give.

use std::convert::Infallible;
use std::sync::Arc;

use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pontoon_acme_state::state::{Order, Request};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::keys::{new_account_key, new_certificate_key};

type Reply = Response<Full<Bytes>>;

/// A server with a directory, nonces and an account. Other requests get the queued replies.
struct StandIn {
    config: Config,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    directory: Value,
    replies: Vec<Reply>,
    /// The paths and payloads of the requests that got these replies.
    requests: Vec<(String, Value)>,
}

fn reply(status: u16, retry_after: Option<&str>, body: &Value) -> Reply {
    let mut reply = Response::builder().status(status).header("replay-nonce", "nonce");
    if let Some(value) = retry_after {
        reply = reply.header("retry-after", value);
    }
    reply.header("location", "https://127.0.0.1:9/new").body(Full::from(body.to_string())).unwrap()
}

fn problem(status: u16, name: &str, retry_after: Option<&str>) -> Reply {
    let body =
        json!({"type": format!("urn:ietf:params:acme:error:{name}"), "detail": "the\ndetail"});
    reply(status, retry_after, &body)
}

fn order_reply(status: &str, replaces: Option<&str>) -> Reply {
    let body =
        json!({"status": status, "authorizations": [], "finalize": "", "replaces": replaces});
    reply(200, Some("3"), &body)
}

async fn answer(
    state: Arc<Mutex<State>>,
    request: http::Request<Incoming>,
) -> Result<Reply, Infallible> {
    let path = request.uri().path().to_owned();
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
    let payload = BASE64_URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap_or_default());
    let payload = serde_json::from_slice(&payload.unwrap()).unwrap_or_default();
    let mut state = state.lock();
    if ["/dir", "/nonce", "/account"].contains(&path.as_str()) {
        return Ok(reply(200, None, &state.directory));
    }
    state.requests.push((path, payload));
    Ok(state.replies.remove(0))
}

impl StandIn {
    async fn start() -> Self {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let tls = rustls::ServerConfig::builder_with_provider(pontoon_dial::tls::provider());
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let tls = tls.with_single_cert(vec![made.cert.der().clone()], key).unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let base = format!("https://{}", listener.local_addr().unwrap());
        let directory = json!({
            "newNonce": format!("{base}/nonce"),
            "newAccount": format!("{base}/account"),
            "newOrder": format!("{base}/order"),
            "renewalInfo": format!("{base}/ari"),
            "meta": {"termsOfService": "terms", "profiles": {"shortlived": "", "classic": ""}},
        });
        let state = Arc::new(Mutex::new(State { directory, ..State::default() }));
        let shared = Arc::clone(&state);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                let Ok(stream) = acceptor.accept(stream).await else { continue };
                let state = Arc::clone(&shared);
                let service = hyper::service::service_fn(move |r| answer(Arc::clone(&state), r));
                let server = hyper::server::conn::http1::Builder::new();
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
            }
        });
        let (server, server_roots) = (format!("{base}/dir"), Some(made.cert.pem()));
        Self { config: Config { server, server_roots, ..Config::default() }, state }
    }

    async fn register(&self) -> Result<Account, Failure> {
        let account = Account { key: new_account_key().unwrap(), ..Account::default() };
        register(&self.config, &account).await
    }

    /// A client, whose next requests get these replies.
    async fn client(&self, replies: impl IntoIterator<Item = Reply>) -> Client {
        self.state.lock().replies = Vec::from_iter(replies);
        Client::connect(&self.config, &self.register().await.unwrap()).await.unwrap()
    }

    fn take_requests(&self) -> Vec<(String, Value)> {
        std::mem::take(&mut self.state.lock().requests)
    }

    fn url(&self, path: &str) -> String {
        self.config.server.replace("/dir", path)
    }

    fn order(&self) -> Order {
        let request = Request { hosts: vec!["a.example.com".into()], ..Request::default() };
        let (key, since) = (new_certificate_key().unwrap(), Timestamp::now());
        Order { request, account: self.url("/me"), key, since, ..Order::default() }
    }
}

#[tokio::test]
async fn the_stored_key_is_registered_if_the_profile_is_offered() {
    let mut ca = StandIn::start().await;

    ca.config.profile = Some("shortlived".into());
    let stored = Account { key: new_account_key().unwrap(), ..Account::default() };
    let account = register(&ca.config, &stored).await.unwrap();
    assert!(account.is_registered(&ca.config) && account.key == stored.key);
    ca.config.profile = Some("long".into());
    let message = ca.register().await.unwrap_err().message;
    assert!(message.ends_with("it offers classic, shortlived"), "{message}");
}

#[tokio::test]
async fn a_server_must_be_trusted_and_have_a_valid_directory() {
    let (mut ca, other) = (StandIn::start().await, StandIn::start().await);
    ca.state.lock().directory["newNonce"] = json!("not a URL");
    assert!(ca.register().await.unwrap_err().message.contains("invalid URL"));
    ca.state.lock().directory["newNonce"] = json!("http://127.0.0.1:9/");
    assert!(ca.register().await.unwrap_err().message.contains("not an https:// URL"));
    ca.config.server_roots = other.config.server_roots;
    assert!(ca.register().await.unwrap_err().message.contains("invalid peer certificate"));
}

#[tokio::test]
async fn an_order_has_its_profile_and_what_it_replaces_unless_that_is_refused() {
    let ca = StandIn::start().await;
    let mut order = Order { replaces: Some("issuer.serial".into()), ..ca.order() };
    order.request.profile = Some("shortlived".into());
    let replies = [
        order_reply("pending", Some("issuer.serial")),
        problem(409, "alreadyReplaced", None),
        order_reply("pending", None),
    ];
    let client = ca.client(replies).await;
    for _ in 0..2 {
        assert!(client.place(&order, Timestamp::now()).await.unwrap().url.is_some());
    }
    let requests = ca.take_requests();
    assert!(requests.iter().all(|(_, payload)| payload["profile"] == "shortlived"));
    let replaces: Vec<_> =
        requests.iter().map(|(_, payload)| payload["replaces"].as_str()).collect();
    assert_eq!(replaces, [Some("issuer.serial"), Some("issuer.serial"), None]);
}

#[tokio::test]
async fn bad_nonces_are_no_failure() {
    let ca = StandIn::start().await;
    let rejections = (0..10).map(|_| problem(400, "badNonce", None));
    let client = ca.client(rejections.chain([order_reply("pending", None)])).await;
    client.place(&ca.order(), Timestamp::now()).await.unwrap();
    assert_eq!(ca.take_requests().len(), 11);
}

#[tokio::test]
async fn failures_have_their_kind_and_the_servers_pause() {
    let ca = StandIn::start().await;
    let huge = json!("x".repeat(1 << 20));
    for (answer, kind, seconds, words) in [
        (problem(429, "rateLimited", Some("7200")), FailureKind::RateLimited, 7200, "the detail"),
        (reply(429, None, &json!("slow down")), FailureKind::RateLimited, 3600, "429"),
        (
            problem(503, "serverInternal", Some("90")),
            FailureKind::Unavailable,
            90,
            "serverInternal",
        ),
        (problem(400, "rejectedIdentifier", None), FailureKind::Refused, 60, "rejectedIdentifier"),
        (reply(200, None, &huge), FailureKind::Unavailable, 2, "length limit"),
    ] {
        let client = ca.client([answer]).await;
        let failure = client.place(&ca.order(), Timestamp::now()).await.unwrap_err();
        assert_eq!((failure.kind, failure.pause(0).as_secs()), (kind, seconds), "{failure}");
        assert!(failure.message.contains(words), "{failure}");
    }
}

#[tokio::test]
async fn the_renewal_window_is_asked_for_twice_a_day_or_as_the_ca_says() {
    let ca = StandIn::start().await;
    let (start, end) = ("2027-01-02T00:00:00Z", "2027-01-03T00:00:00Z");
    let info = json!({"suggestedWindow": {"start": start, "end": end}});
    for (retry_after, hours) in
        [(None, 12), (Some("21600"), 6), (Some("1"), 1), (Some("18446744073709551615"), 12)]
    {
        let client = ca.client([reply(200, retry_after, &info)]).await;
        let (window, pause) = client.renewal_window("issuer.serial").await.unwrap();
        let window = window.unwrap();
        assert_eq!([window.start.to_string(), window.end.to_string()], [start, end]);
        assert_eq!(pause, Duration::from_hours(hours));
        assert_eq!(ca.take_requests()[0].0, "/ari/issuer.serial");
    }
    let reversed = json!({"suggestedWindow": {"start": end, "end": start}});
    ca.client([reply(200, None, &reversed)]).await.renewal_window("a.b").await.unwrap_err();
    ca.state.lock().directory["renewalInfo"] = Value::Null;
    assert_eq!(ca.client([]).await.renewal_window("a.b").await.unwrap().0, None);
}

#[tokio::test]
async fn an_order_without_a_url_is_looked_for_before_it_is_placed_again() {
    let ca = StandIn::start().await;
    let listed = |status: &str, host: &str| {
        reply(
            200,
            None,
            &json!({"status": status, "identifiers": [{"type": "dns", "value": host}]}),
        )
    };
    let replies = [
        reply(200, None, &json!({"orders": ca.url("/list")})),
        reply(200, None, &json!({"orders": [ca.url("/1"), ca.url("/2"), ca.url("/3")]})),
        listed("pending", "b.example.com"),
        listed("valid", "a.example.com"),
        listed("pending", "a.example.com"),
        // An account without a list.
        reply(200, None, &json!({})),
        order_reply("pending", None),
    ];
    let client = ca.client(replies).await;
    for url in [ca.url("/1"), "https://127.0.0.1:9/new".to_owned()] {
        let progress = client.advance(&ca.order(), Timestamp::now()).await.unwrap();
        assert!(
            matches!(&progress, Progress::Changed(order) if order.url == Some(url)),
            "{progress:?}"
        );
    }
}

#[tokio::test]
async fn an_order_is_polled_as_the_ca_says_but_not_for_ever() {
    let ca = StandIn::start().await;
    let order = Order { url: Some(ca.url("/1")), ..ca.order() };
    let client =
        ca.client([order_reply("processing", None), order_reply("processing", None)]).await;
    let progress = client.advance(&order, order.since).await;
    assert_eq!(progress, Ok(Progress::Waiting(Duration::from_secs(3))));
    let late = order.since + Duration::from_hours(1);
    assert_eq!(client.advance(&order, late).await.unwrap_err().kind, FailureKind::Refused);
}
