//! An issuer on loopback, for tests. It has a new key `ec`, and the client `pontoon`.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::header::{AUTHORIZATION, LOCATION};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use parking_lot::{Mutex, MutexGuard};
use pontoon_http::UrlQuery;
use pontoon_http::percent::encode;
use pontoon_http::server::{ConnectionLimits, serve};
use pontoon_model::settings::{OIDC_CA, OIDC_CLIENT_ID, OIDC_ISSUER_URL};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

use crate::token::digest;

const LIMITS: ConnectionLimits =
    ConnectionLimits { head_timeout: Duration::from_secs(60), read_buffer: 64 << 10, http2: None };

/// Runs until it is dropped.
pub struct FakeIssuer {
    shared: Arc<Issuer>,
    ca: String,
    _server: AbortOnDropHandle<()>,
}

struct Issuer {
    url: String,
    ec: EcdsaKeyPair,
    state: Mutex<IssuerState>,
    /// Responses wait while a test holds it.
    gate: Arc<RwLock<()>>,
}

#[derive(Default)]
struct IssuerState {
    /// By their paths. `/user` has the claims of who signs in, and `/client` its `secret`.
    documents: HashMap<String, Value>,
    /// The queries with which the codes were asked for.
    codes: HashMap<String, UrlQuery>,
    requests: usize,
}

impl FakeIssuer {
    pub const DISCOVERY: &str = "/.well-known/openid-configuration";

    pub async fn start() -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let url = format!("https://{}", listener.local_addr().expect("it is bound"));
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a key");
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let tls = ServerConfig::builder_with_provider(pontoon_dial::tls::provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports them")
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key.into())
            .expect("the key is the certificate's");
        let (shared, tls) = (Arc::new(Issuer::new(url)), TlsAcceptor::from(Arc::new(tls)));
        let server = tokio::spawn(Arc::clone(&shared).accept(listener, tls));
        Self { shared, ca: identity.cert.pem(), _server: AbortOnDropHandle::new(server) }
    }

    /// The annotations of `kube-system` with which a cluster trusts this issuer.
    #[must_use]
    pub fn annotations(&self) -> BTreeMap<String, String> {
        let (url, ca) = (self.shared.url.as_str(), self.ca.as_str());
        let all = [(OIDC_ISSUER_URL, url), (OIDC_CLIENT_ID, "pontoon"), (OIDC_CA, ca)];
        all.map(|(setting, value)| (setting.annotation(), value.to_owned())).into()
    }

    /// A token of the user `eve`. `changes` replace claims, and null removes one.
    #[must_use]
    pub fn token(&self, changes: &Value) -> String {
        self.sign(&json!({"alg": "ES256", "kid": "ec"}), changes)
    }

    /// [`FakeIssuer::token`] with this header, which does not change how it is signed.
    #[must_use]
    pub fn sign(&self, header: &Value, changes: &Value) -> String {
        self.shared.sign(header, changes)
    }

    /// Changes the document at a path: the discovery, `/keys`, `/user` or `/client`.
    pub fn edit(&self, path: &str, edit: impl FnOnce(&mut Value)) {
        edit(self.shared.state().documents.entry(path.to_owned()).or_default());
    }

    /// Signs the user in, as a browser would at this URL. Returns the code and the state.
    #[must_use]
    pub fn authorize(&self, url: &str) -> (String, String) {
        let query = url.strip_prefix(&format!("{}/auth?", self.shared.url)).expect("its own URL");
        self.shared.authorize(UrlQuery::parse(query).expect("a valid query"))
    }

    /// How many requests have arrived.
    #[must_use]
    pub fn requests(&self) -> usize {
        self.shared.state().requests
    }

    /// Responds to nothing until the result is dropped.
    pub async fn hang(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.shared.gate).write_owned().await
    }
}

impl Issuer {
    fn new(url: String) -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let ec = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("random numbers");
        let ec = EcdsaKeyPair::from_pkcs8(algorithm, ec.as_ref(), &random).expect("a new key");
        let (x, y) = ec.public_key().as_ref()[1..].split_at(32);
        let [x, y] = [x, y].map(|bytes| URL_SAFE_NO_PAD.encode(bytes));
        let keys = json!({"keys": [{"kid": "ec", "kty": "EC", "crv": "P-256", "x": x, "y": y}]});
        let discovery = json!({
            "issuer": url,
            "jwks_uri": format!("{url}/keys"),
            "authorization_endpoint": format!("{url}/auth"),
            "token_endpoint": format!("{url}/token"),
        });
        let documents = [(FakeIssuer::DISCOVERY, discovery), ("/keys", keys)];
        let documents = documents.map(|(path, document)| (path.to_owned(), document)).into();
        let state = Mutex::new(IssuerState { documents, ..IssuerState::default() });
        Self { url, ec, state, gate: Arc::default() }
    }

    fn sign(&self, header: &Value, changes: &Value) -> String {
        let mut claims =
            json!({"iss": self.url, "aud": "pontoon", "sub": "eve", "exp": 4_000_000_000_i64});
        let all = claims.as_object_mut().expect("an object");
        all.extend(changes.as_object().cloned().unwrap_or_default());
        all.retain(|_, value| !value.is_null());
        let message = [header, &claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let message = message.join(".");
        let signature =
            self.ec.sign(&SystemRandom::new(), message.as_bytes()).expect("random numbers");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, tls: TlsAcceptor) {
        while let Ok((stream, _)) = listener.accept().await {
            let (issuer, handshake) = (Arc::clone(&self), tls.accept(stream));
            tokio::spawn(async move {
                let Ok(stream) = handshake.await else { return };
                serve(stream, LIMITS, move |request| {
                    let (issuer, (head, body)) = (Arc::clone(&issuer), request.into_parts());
                    async move {
                        let body = body.collect().await.unwrap_or_default().to_bytes();
                        issuer.state().requests += 1;
                        drop(issuer.gate.read().await);
                        issuer.respond(&Request::from_parts(head, body))
                    }
                })
                .await;
            });
        }
    }

    fn respond(&self, request: &Request<Bytes>) -> Response<Full<Bytes>> {
        let response = Response::builder();
        let (response, body) = match request.uri().path() {
            "/auth" => {
                let query = parse(request.uri().query().unwrap_or_default());
                let back = field(&query, "redirect_uri").to_owned();
                let (code, state) = self.authorize(query);
                let location = format!("{back}?code={code}&state={state}");
                (response.status(302).header(LOCATION, location), Value::Null)
            }
            "/token" => match self.redeem(request) {
                Ok(token) => (response, json!({"id_token": token})),
                Err(error) => (response.status(400), json!({"error": error})),
            },
            path => match self.document(path) {
                Value::Null => (response.status(503), Value::Null),
                document => (response, document),
            },
        };
        let response = response.header("content-type", "application/json");
        response.body(Full::from(body.to_string())).expect("valid headers")
    }

    fn authorize(&self, query: UrlQuery) -> (String, String) {
        let state = field(&query, "state").to_owned();
        let code = digest(&format!("code {state}"));
        self.state().codes.insert(code.clone(), query);
        (code, state)
    }

    fn redeem(&self, request: &Request<Bytes>) -> Result<String, &'static str> {
        let form = parse(&String::from_utf8_lossy(request.body()));
        let client = self.document("/client");
        let secret = client["secret"].as_str().unwrap_or_default();
        let basic = format!("Basic {}", STANDARD.encode(format!("pontoon:{}", encode(secret))));
        let takes_basic =
            self.document(FakeIssuer::DISCOVERY)["token_endpoint_auth_methods_supported"].is_null();
        let is_client = match request.headers().get(AUTHORIZATION) {
            Some(given) => takes_basic && *given == basic,
            None => ["client_id", "client_secret"].map(|f| field(&form, f)) == ["pontoon", secret],
        };
        if !is_client {
            return Err("invalid_client");
        }
        let asked = self.state().codes.remove(field(&form, "code")).ok_or("invalid_grant")?;
        if field(&asked, "code_challenge") != digest(field(&form, "code_verifier"))
            || field(&asked, "redirect_uri") != field(&form, "redirect_uri")
            || field(&form, "grant_type") != "authorization_code"
        {
            return Err("invalid_grant");
        }
        let mut claims = self.document("/user");
        if claims["nonce"].is_null() {
            claims["nonce"] = json!(field(&asked, "nonce"));
        }
        Ok(self.sign(&json!({"alg": "ES256", "kid": "ec"}), &claims))
    }

    fn document(&self, path: &str) -> Value {
        self.state().documents.get(path).cloned().unwrap_or_default()
    }

    fn state(&self) -> MutexGuard<'_, IssuerState> {
        self.state.lock()
    }
}

fn parse(query: &str) -> UrlQuery {
    UrlQuery::parse(query).unwrap_or_default()
}

fn field<'q>(query: &'q UrlQuery, name: &str) -> &'q str {
    query.first(name).map_or("", String::as_str)
}
