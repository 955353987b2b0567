//! Pulls images from a test registry, and from Debian's docker-registry if that is installed: over
//! plain HTTP, with a password, and over TLS with our own CA.

mod description;
mod push;
mod sources;
mod transfers;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::digest::Digest;
use crate::keychain::{IDENTITY_TOKEN, RegistryCredentials};
use crate::manifest::{MANIFEST_TYPE, architecture};
use crate::samples::{FOREIGN, Sample, index_of, not_mounted, tar_of};

/// A registry with one image, `team/app:1`. It counts requests, and can be configured to fail or to
/// corrupt responses.
struct FakeRegistry {
    /// Manifests and indexes, by tag and by digest.
    manifests: HashMap<String, Vec<u8>>,
    blobs: HashMap<String, Vec<u8>>,
    /// The password of the user `me`; `None` if everybody has access.
    password: Option<&'static str>,
    /// Whether a token is required, which the token server issues for the password. It is this
    /// server, too, at `/token`.
    by_token: bool,
    /// The number of requests for blobs.
    blobs_served: AtomicUsize,
    /// The number of requests for manifests and tokens.
    request_count: AtomicUsize,
    corrupt_next: Mutex<Option<Corruption>>,
    /// Status and header of the responses to the next requests for a token or a manifest, the last
    /// one first.
    fail_next: Mutex<Vec<(&'static str, &'static str)>>,
}

/// How a response is corrupted.
#[derive(Clone, Copy)]
enum Corruption {
    FlipBit,
    CutOff,
}

impl FakeRegistry {
    fn new(sample: &Sample) -> Self {
        let (manifest, blobs) = sample.registry_form();
        let blobs = blobs.into_iter().map(|blob| (Digest::of(&blob).to_string(), blob)).collect();
        let digest = Digest::of(&manifest).to_string();
        let manifests = HashMap::from([("1".to_owned(), manifest.clone()), (digest, manifest)]);
        Self {
            manifests,
            blobs,
            password: None,
            by_token: false,
            blobs_served: AtomicUsize::new(0),
            request_count: AtomicUsize::new(0),
            corrupt_next: Mutex::new(None),
            fail_next: Mutex::default(),
        }
    }

    /// Makes the next requests for a token or a manifest fail with these responses, the last one
    /// first.
    fn failing(self, failures: &[(&'static str, &'static str)]) -> Self {
        *self.fail_next.lock() = failures.to_vec();
        self
    }

    async fn start(self: Arc<Self>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = self.clone();
                tokio::spawn(async move { server.handle(stream).await });
            }
        });
        address
    }

    /// Handles one request and closes the connection.
    async fn handle(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        let mut lines = BufReader::new(&mut stream).lines();
        let mut head = Vec::new();
        while let Ok(Some(line)) = lines.next_line().await {
            if line.is_empty() {
                break;
            }
            head.push(line);
        }
        let length = header(&head, "content-length").and_then(|length| length.parse().ok());
        let mut form = vec![0; length.unwrap_or(0)];
        lines.into_inner().read_exact(&mut form).await.unwrap();
        let form = String::from_utf8(form).unwrap();
        let (status, body, length) = self.response(&head, &form);
        let host = header(&head, "host").unwrap_or_default();
        let challenge = match self.by_token {
            true => format!("Bearer realm=\"http://{host}/token\",service=\"s\""),
            false => "Basic realm=\"x\"".to_owned(),
        };
        // If this response is the next failure, it gets that failure's header.
        let failure = self.fail_next.lock().pop_if(|(failure, _)| *failure == status);
        let extra = failure.map_or_else(String::new, |(_, header)| format!("{header}\r\n"));
        let text = format!(
            "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nWWW-Authenticate: {challenge}\r\n{extra}Connection: close\r\n\r\n"
        );
        let sent = async {
            stream.write_all(text.as_bytes()).await?;
            stream.write_all(&body).await?;
            stream.shutdown().await
        };
        // The client may disconnect before it has read everything.
        drop(sent.await);
    }

    /// The status, the body, and the length that the header gives for it.
    fn response(&self, head: &[String], form: &str) -> (&'static str, Vec<u8>, usize) {
        let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or("");
        let is_for_token = path.starts_with("/token");
        if is_for_token || path.contains("/manifests/") {
            self.request_count.fetch_add(1, Ordering::Relaxed);
            if let Some((status, _)) = self.fail_next.lock().last() {
                return (status, Vec::new(), 0);
            }
        }
        if let Some(password) = self.password {
            let basic = base64::engine::general_purpose::STANDARD.encode(format!("me:{password}"));
            let expected_authorization = match self.by_token && !is_for_token {
                true => "Bearer good".to_owned(),
                false => format!("Basic {basic}"),
            };
            let has_refresh_token = form.contains("grant_type=refresh_token")
                && form.contains("scope=repository%3Ateam%2Fapp%3Apull")
                && form.contains(&format!("refresh_token={password}"));
            if header(head, "authorization") != Some(&expected_authorization) && !has_refresh_token
            {
                return ("401 Unauthorized", Vec::new(), 0);
            }
            if is_for_token {
                let token = br#"{"token": "good"}"#.to_vec();
                return ("200 OK", token.clone(), token.len());
            }
        }
        let body = match path.strip_prefix("/v2/team/app/") {
            Some(rest) => match rest.split_once('/') {
                Some(("manifests", name)) => self.manifests.get(name).cloned(),
                Some(("blobs", digest)) => {
                    self.blobs_served.fetch_add(1, Ordering::Relaxed);
                    self.blobs.get(digest).cloned()
                }
                _ => None,
            },
            None => (path == "/v2/").then(Vec::new),
        };
        let Some(mut body) = body else { return ("404 Not Found", Vec::new(), 0) };
        let length = body.len();
        if path.contains("/blobs/") {
            match self.corrupt_next.lock().take() {
                Some(Corruption::FlipBit) => body[length / 2] ^= 1,
                Some(Corruption::CutOff) => body.truncate(length / 2),
                None => {}
            }
        }
        ("200 OK", body, length)
    }
}

/// The value of a field in a request's head.
fn header<'a>(head: &'a [String], name: &str) -> Option<&'a str> {
    let mut fields = head.iter().filter_map(|line| line.split_once(": "));
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

struct RegistryFixture {
    temp: tempfile::TempDir,
    store: ImageStore,
}

fn fixture() -> Option<RegistryFixture> {
    if !pontoon_test_support::is_root() {
        return None;
    }
    let temp = tempfile::tempdir().unwrap();
    let store = ImageStore::open(temp.path().join("store")).unwrap();
    Some(RegistryFixture { temp, store })
}

/// The image of the [`FakeRegistry`] at this address.
fn app(address: SocketAddr) -> ImageReference {
    format!("{address}/team/app:1").parse().unwrap()
}

/// A configuration in which this registry is insecure.
fn plain(address: SocketAddr) -> RegistryConfig {
    RegistryConfig { insecure: vec![address.to_string()], ..RegistryConfig::default() }
}

/// Another address of a server on a loopback address, which does not count as one.
fn remote(address: SocketAddr) -> SocketAddr {
    SocketAddr::from(([0, 0, 0, 0], address.port()))
}

#[tokio::test]
async fn concurrent_pulls_fetch_each_blob_once() {
    let Some(fixture) = fixture() else { return };
    let sample = Sample::new(vec![tar_of(&[("a", b"1")]), tar_of(&[("b", b"2")])]);
    let server = Arc::new(FakeRegistry::new(&sample));
    let address = server.clone().start().await;
    let (reference, config) = (app(address), plain(address));
    let pulls = (0..4).map(|_| fixture.store.pull(&reference, &config, Progress::none()));
    for image in futures::future::join_all(pulls).await {
        assert_eq!(image.unwrap().layers.len(), 2);
    }
    assert_eq!(server.blobs_served.load(Ordering::Relaxed), 3, "two layers, a configuration");
    // The unpacked layers stay, since they are mounted, but all blobs are deleted.
    fixture.store.remove(&reference, |_mounted_layer| true).await.unwrap();
    assert!(fixture.store.get(&reference).is_none());
    fixture.store.pull(&reference, &config, Progress::none()).await.unwrap();
    assert_eq!(server.blobs_served.load(Ordering::Relaxed), 6, "fetched again");
}

#[tokio::test]
async fn corrupt_downloads_are_discarded_and_retried() {
    let Some(fixture) = fixture() else { return };
    for corruption in [Corruption::FlipBit, Corruption::CutOff] {
        let server = Arc::new(FakeRegistry::new(&Sample::small(&"text ".repeat(3000))));
        *server.corrupt_next.lock() = Some(corruption);
        let address = server.clone().start().await;
        // The download is retried, at once or by the next pull. Corrupt content is never accepted.
        let first = fixture.store.pull(&app(address), &plain(address), Progress::none()).await;
        let image = match first {
            Ok(image) => image,
            Err(_) => {
                fixture.store.pull(&app(address), &plain(address), Progress::none()).await.unwrap()
            }
        };
        assert!(server.blobs_served.load(Ordering::Relaxed) > 2, "the blob was downloaded again");
        assert!(image.layers[0].join("f").metadata().unwrap().len() == 15_000);
        fixture.store.remove(&app(address), not_mounted).await.unwrap();
    }
}

fn keychain_with(scope: &str, username: &str, password: &str) -> Keychain {
    let mut keychain = Keychain::default();
    let (username, password) = (username.to_owned(), password.to_owned());
    keychain.add(scope, RegistryCredentials { username, password });
    keychain
}

#[tokio::test]
async fn logins_are_checked_with_a_password_or_a_token() {
    for by_token in [false, true] {
        let mut server = FakeRegistry::new(&Sample::small("x"));
        (server.password, server.by_token) = (Some("secret"), by_token);
        let address = Arc::new(server).start().await;
        let log_in = async |password: &str| {
            let credentials =
                RegistryCredentials { username: "me".into(), password: password.into() };
            check_login(&address.to_string(), credentials, &plain(address)).await
        };
        log_in("secret").await.unwrap();
        assert!(matches!(log_in("wrong").await, Err(LoginError::Refused { .. })), "{by_token}");
    }
}

#[tokio::test]
async fn errors_say_which_credentials_were_tried_and_what_to_do() {
    let Some(fixture) = fixture() else { return };
    let mut server = FakeRegistry::new(&Sample::small("x"));
    server.password = Some("secret");
    let address = Arc::new(server).start().await;
    let pull = async |text: &str, config: &RegistryConfig| {
        fixture.store.pull(&text.parse().unwrap(), config, Progress::none()).await
    };
    let mut config = plain(address);
    let app = format!("{address}/team/app:1");
    let refused = pull(&app, &config).await.unwrap_err();
    assert!(matches!(refused, ImageError::Denied { .. }), "{refused}");
    assert!(refused.to_string().contains("asked without credentials"), "{refused}");
    let host = address.to_string();
    config.keychain = keychain_with(&host, "me", "wrong");
    let refused = pull(&app, &config).await.unwrap_err();
    assert!(refused.is_refusal() && refused.to_string().contains("asked as \"me\""), "{refused}");
    // The right password belongs to another user.
    config.keychain.extend(keychain_with(&format!("{host}/team"), "other", "secret"));
    assert!(pull(&app, &config).await.unwrap_err().is_refusal());
    // Credentials for a part of the registry are tried first, then those for all of it.
    config.keychain = keychain_with(&format!("{host}/team"), "me", "wrong");
    config.keychain.extend(keychain_with(&format!("http://{host}"), "me", "secret"));
    pull(&app, &config).await.unwrap();
    assert!(!format!("{config:?}").contains("secret"));

    // The registry is not configured as insecure, so it does not get the password.
    let unlisted = RegistryConfig { insecure: Vec::new(), ..config.clone() };
    let refused = pull(&app, &unlisted).await.unwrap_err().to_string();
    assert!(refused.contains(&format!("--insecure-registry {address}")), "{refused}");
    // The image does not exist.
    let absent = pull(&format!("{address}/team/none:1"), &config).await.unwrap_err();
    assert!(absent.is_refusal(), "{absent}");
    assert!(absent.to_string().contains("check its name and tag"), "{absent}");
}

#[tokio::test]
async fn a_name_without_a_registry_is_pulled_from_the_default_registry() {
    let Some(fixture) = fixture() else { return };
    let address = Arc::new(FakeRegistry::new(&Sample::small("x"))).start().await;
    let default = format!("{address}/team").parse().unwrap();
    let store = ImageStore::open_for(fixture.temp.path().join("other"), default).unwrap();
    let short: ImageReference = "app:1".parse().unwrap();
    let image = store.pull(&short, &plain(address), Progress::none()).await.unwrap();
    assert_eq!((&image.reference, image.origin), (&short, Origin::Pulled));
    assert_eq!(
        store.get(&app(address)).unwrap().digest,
        image.digest,
        "the same image under its other name"
    );
    // The connection is refused: reported at once, with a hint.
    let closed = pontoon_test_support::free_address();
    let store = ImageStore::open_for(
        fixture.temp.path().join("third"),
        closed.to_string().parse().unwrap(),
    );
    let error = store.unwrap().pull(&short, &plain(closed), Progress::none()).await.unwrap_err();
    assert!(!error.is_refusal() && error.to_string().contains("pontoon image load"), "{error}");
}

#[tokio::test]
async fn the_manifest_for_this_machine_is_pulled_and_the_index_stored() {
    let Some(fixture) = fixture() else { return };
    let (mine, theirs) = (Sample::small("mine"), Sample::foreign("theirs"));
    let (native, foreign) = (mine.registry_form().0, theirs.registry_form().0);
    let index = index_of(&[(FOREIGN, &foreign), (architecture(), &native)]);
    let digest = Digest::of(&index);
    let mut server = FakeRegistry::new(&mine);
    // `app:1` is the index, `app:theirs` an image that this machine cannot run.
    server.manifests.insert("1".to_owned(), index.clone());
    server.manifests.insert(digest.to_string(), index);
    server.manifests.insert("theirs".to_owned(), foreign);
    server.blobs.extend(FakeRegistry::new(&theirs).blobs);
    let address = Arc::new(server).start().await;
    let pull = async |name: String| {
        let reference = name.parse().unwrap();
        fixture.store.pull(&reference, &plain(address), Progress::none()).await
    };
    let by_tag = pull(format!("{address}/team/app:1")).await.unwrap();
    assert_eq!((by_tag.digest, by_tag.index), (Digest::of(&native), Some(digest)));
    let by_index = pull(format!("{address}/team/app@{digest}")).await.unwrap();
    assert_eq!(by_index.digest, by_tag.digest);
    let refused = pull(format!("{address}/team/app:theirs")).await.unwrap_err();
    assert!(matches!(refused, ImageError::NoPlatform { .. }), "{refused}");
}

#[tokio::test]
async fn temporary_failures_are_retried_and_are_not_refusals() {
    let Some(fixture) = fixture() else { return };
    let retry_now = ("503 Service Unavailable", "Retry-After: 0");
    let retry_later = ("429 Too Many Requests", "Retry-After: 3600");
    for by_token in [false, true] {
        // The server's failures, the expected number of requests, and a part of the error if the
        // pull fails.
        for (failures, requests, message) in [
            (&[retry_now, retry_now][..], 3, None),
            (&[retry_now, retry_now, retry_now], 3, Some("503")),
            (&[retry_later], 1, Some("3600 s")),
        ] {
            let mut server = FakeRegistry::new(&Sample::small("x")).failing(failures);
            (server.password, server.by_token) = (by_token.then_some("secret"), by_token);
            let server = Arc::new(server);
            let address = server.clone().start().await;
            let config = RegistryConfig {
                keychain: keychain_with(&address.to_string(), "me", "secret"),
                ..plain(address)
            };
            let pulled = fixture.store.pull(&app(address), &config, Progress::none()).await;
            let request_count = server.request_count.load(Ordering::Relaxed);
            match message {
                // One more request for the manifest, once there is a token.
                None => {
                    assert!(pulled.is_ok() && request_count == requests + usize::from(by_token))
                }
                Some(message) => {
                    let error = pulled.unwrap_err();
                    assert!(!error.is_refusal() && error.to_string().contains(message), "{error}");
                    assert_eq!(request_count, requests, "{error}");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_token_is_requested_with_the_credentials() {
    let Some(fixture) = fixture() else { return };
    let mut server = FakeRegistry::new(&Sample::small("x"));
    server.password = Some("secret");
    server.by_token = true;
    let address = Arc::new(server).start().await;
    let pull = async |keychain: Keychain| {
        let config = RegistryConfig { keychain, ..plain(address) };
        fixture.store.pull(&app(address), &config, Progress::none()).await
    };
    let host = address.to_string();
    for untrusted in [Keychain::default(), keychain_with(&host, "me", "wrong")] {
        let refused = pull(untrusted).await.unwrap_err();
        assert!(matches!(refused, ImageError::Denied { .. }), "{refused}");
    }
    pull(keychain_with(&host, "me", "secret")).await.unwrap();
    fixture.store.remove(&app(address), not_mounted).await.unwrap();
    assert!(pull(keychain_with(&host, IDENTITY_TOKEN, "stolen")).await.unwrap_err().is_refusal());
    pull(keychain_with(&host, IDENTITY_TOKEN, "secret")).await.unwrap();
}

/// Debian's docker-registry, as a child process.
struct DockerRegistry {
    child: Child,
    address: SocketAddr,
}

impl Drop for DockerRegistry {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl DockerRegistry {
    /// Starts it; `None` if the package is not installed.
    async fn start(dir: &Path, tls: Option<(&Path, &Path)>) -> Option<Self> {
        let tls = tls.map_or_else(String::new, |(certificate, key)| {
            format!(
                "  tls:\n    certificate: {}\n    key: {}\n",
                certificate.display(),
                key.display()
            )
        });
        Self::start_with(dir, &tls).await
    }

    /// Starts it with these lines below `http:` at the end of its configuration.
    async fn start_with(dir: &Path, extra: &str) -> Option<Self> {
        let binary = pontoon_test_support::find_program("docker-registry")?;
        let address = pontoon_test_support::free_address();
        let root = dir.join("registry");
        let config = format!(
            "version: 0.1\nlog:\n  level: error\nstorage:\n  filesystem:\n    rootdirectory: {}\nhttp:\n  addr: {address}\n{extra}",
            root.display()
        );
        let path = dir.join("registry.yml");
        std::fs::write(&path, config).unwrap();
        let child = Command::new(binary)
            .arg("serve")
            .arg(&path)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut registry = Self { child, address };
        let listening = async {
            while TcpStream::connect(address).await.is_err() {
                assert!(registry.child.try_wait().unwrap().is_none(), "the registry did not start");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), listening).await.expect("it listens");
        Some(registry)
    }

    async fn request(&self, head: &str, body: &[u8]) -> String {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let text = format!(
            "{head}\r\nHost: {}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
            self.address,
            body.len()
        );
        stream.write_all(text.as_bytes()).await.unwrap();
        stream.write_all(body).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn push(&self, sample: &Sample) {
        let (manifest, blobs) = sample.registry_form();
        for blob in blobs {
            let started = self.request("POST /v2/team/app/blobs/uploads/ HTTP/1.1", b"").await;
            let location = started
                .lines()
                .find_map(|line| line.strip_prefix("Location: "))
                .and_then(|url| url.split_once("/v2/"))
                .map(|(_, rest)| rest.trim().to_owned())
                .unwrap_or_else(|| panic!("no upload location in {started}"));
            let digest = Digest::of(&blob);
            let head = format!(
                "PUT /v2/{location}&digest={digest} HTTP/1.1\r\nContent-Type: application/octet-stream"
            );
            let response = self.request(&head, &blob).await;
            assert!(response.starts_with("HTTP/1.1 201"), "{response}");
        }
        let head =
            format!("PUT /v2/team/app/manifests/1 HTTP/1.1\r\nContent-Type: {MANIFEST_TYPE}");
        let response = self.request(&head, &manifest).await;
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    }
}

#[tokio::test]
async fn plain_http_is_used_only_for_insecure_and_local_registries() {
    let Some(fixture) = fixture() else { return };
    let Some(registry) = DockerRegistry::start(fixture.temp.path(), None).await else { return };
    let layers = vec![tar_of(&[("d/", b""), ("d/gone", b"x")]), tar_of(&[("d/.wh.gone", b"")])];
    registry.push(&Sample::new(layers)).await;
    let (reference, unlisted) = (app(remote(registry.address)), RegistryConfig::default());
    let refused = fixture.store.pull(&reference, &unlisted, Progress::none()).await.unwrap_err();
    assert!(refused.to_string().contains("plain HTTP"), "{refused}");
    fixture.store.pull(&app(registry.address), &unlisted, Progress::none()).await.unwrap();
    let listed = plain(remote(registry.address));
    let image = fixture.store.pull(&reference, &listed, Progress::none()).await.unwrap();
    assert_eq!(image.layers.len(), 2);
    let by_digest = format!("{}/team/app@{}", registry.address, image.digest)
        .parse::<ImageReference>()
        .unwrap();
    let same_image = fixture.store.pull(&by_digest, &listed, Progress::none()).await.unwrap();
    assert_eq!(same_image.digest, image.digest);
}

#[tokio::test]
async fn a_self_signed_registry_must_be_trusted_insecure_or_local() {
    let Some(fixture) = fixture() else { return };
    let dir = fixture.temp.path();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["0.0.0.0".to_owned()]).unwrap();
    // As `openssl req -x509` does.
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap().pem();
    let (certificate_path, key_path) = (dir.join("cert.pem"), dir.join("key.pem"));
    std::fs::write(&certificate_path, &certificate).unwrap();
    std::fs::write(&key_path, key.serialize_pem()).unwrap();
    // Filled over plain HTTP first; then the same directory is served over TLS.
    let Some(registry) = DockerRegistry::start(dir, None).await else { return };
    registry.push(&Sample::small("over tls")).await;
    drop(registry);
    let tls = Some((certificate_path.as_path(), key_path.as_path()));
    let Some(registry) = DockerRegistry::start(dir, tls).await else { return };
    let (reference, untrusted) = (app(remote(registry.address)), RegistryConfig::default());
    let refused = fixture.store.pull(&reference, &untrusted, Progress::none()).await.unwrap_err();
    assert!(refused.to_string().contains("--registry-ca"), "{refused}");
    fixture.store.pull(&app(registry.address), &untrusted, Progress::none()).await.unwrap();
    let trusting = RegistryConfig { ca_pem: vec![certificate.into_bytes()], ..untrusted };
    for config in [trusting, plain(remote(registry.address))] {
        fixture.store.pull(&reference, &config, Progress::none()).await.unwrap();
    }
}

/// `me`, with the password `open sesame`, as bcrypt.
const HTPASSWD: &str = "me:$2y$04$abcdefghijklmnopqrstuu/LVz6MZlItEy42I2juLihZ66HnQx/cy\n";

#[tokio::test]
async fn registries_with_a_password_need_matching_credentials() {
    let Some(fixture) = fixture() else { return };
    let dir = fixture.temp.path();
    let Some(registry) = DockerRegistry::start(dir, None).await else { return };
    registry.push(&Sample::small("for some only")).await;
    drop(registry);
    let passwords = dir.join("htpasswd");
    std::fs::write(&passwords, HTPASSWD).unwrap();
    let auth = format!("auth:\n  htpasswd:\n    realm: here\n    path: {}\n", passwords.display());
    let Some(registry) = DockerRegistry::start_with(dir, &auth).await else { return };
    let pull = async |config: &str| {
        let keychain = Keychain::of_config_json(config.as_bytes()).unwrap();
        let config = RegistryConfig { keychain, ..plain(registry.address) };
        fixture.store.pull(&app(registry.address), &config, Progress::none()).await
    };
    let entry = |scope: &str, password: &str| {
        format!(r#"{{"auths": {{"{scope}": {{"username": "me", "password": "{password}"}}}}}}"#)
    };
    let scope = format!("http://{}/team", registry.address);
    for untrusted in ["{}", &entry(&scope, "wrong"), &entry("other.example", "open sesame")] {
        let refused = pull(untrusted).await.unwrap_err();
        assert!(matches!(refused, ImageError::Denied { .. }), "{refused}");
    }
    pull(&entry(&scope, "open sesame")).await.unwrap();
}
