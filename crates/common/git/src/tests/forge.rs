//! A stand-in for a forge: `git http-backend`, and the objects that `git-lfs` has stored, over TLS.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::{fs, thread};

use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use super::{World, isolated};
use crate::GitRequest;

/// The header for the login of [`Forge::request`].
pub(super) const LOGIN: &str = "Basic bWU6cHc=";

#[derive(Clone)]
pub(super) struct Forge {
    pub(super) url: String,
    pub(super) ca: Vec<u8>,
    root: PathBuf,
    pub(super) state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The only header `Authorization` that it accepts.
    pub(super) login: Option<&'static str>,
    pub(super) is_version_0: bool,
    /// After the login, a target that contains the key gets this head and this body.
    pub(super) answers: Vec<(&'static str, String, String)>,
    /// Where the objects of Git LFS are, if not here, and the headers for them.
    pub(super) storage: Option<(String, Value)>,
    /// The target and the header `Authorization` of each request.
    pub(super) log: Vec<(String, Option<String>)>,
}

impl Forge {
    pub(super) fn start(world: &World) -> Self {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(pontoon_dial::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let config = Arc::new(config.with_single_cert(vec![made.cert.der().clone()], key).unwrap());

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let (ca, root) = (made.cert.pem().into_bytes(), world.path().to_owned());
        let forge = Self { url, ca, root, state: Arc::default() };
        let server = forge.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                stream.set_nodelay(true).unwrap();
                let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
                drop(server.serve(StreamOwned::new(tls, stream)));
            }
        });
        forge
    }

    /// Starts one that needs [`LOGIN`].
    pub(super) fn private(world: &World) -> Self {
        let forge = Self::start(world);
        forge.state.lock().login = Some(LOGIN);
        forge
    }

    /// A request with the login, which also trusts these other servers.
    pub(super) fn request(&self, world: &World, name: &str, others: &[&Self]) -> GitRequest {
        let ca = others.iter().chain([&self]).flat_map(|forge| forge.ca.clone()).collect();
        let login = Some(("me".to_owned(), "pw".to_owned()));
        GitRequest { login, ca, ..world.request(&format!("{}/{name}", self.url)) }
    }

    pub(super) fn answer(&self, part: &'static str, head: &str, body: &str) {
        self.state.lock().answers = vec![(part, head.to_owned(), body.to_owned())];
    }

    /// Whether it was asked, and never with a login.
    pub(super) fn has_seen_no_login(&self) -> bool {
        let log = &self.state.lock().log;
        !log.is_empty() && log.iter().all(|(_, login)| login.is_none())
    }

    fn serve(&self, stream: StreamOwned<ServerConnection, TcpStream>) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let lines = stream.by_ref().lines().map_while(Result::ok);
        let lines: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let Some(target) = lines.first().and_then(|line| line.split(' ').nth(1)) else {
            return Ok(());
        };
        let headers = lines.iter().filter_map(|line| line.split_once(": "));
        let headers: HashMap<_, _> =
            headers.map(|(name, value)| (name.to_lowercase(), value)).collect();
        let mut body = vec![0; headers.get("content-length").unwrap_or(&"0").parse().unwrap()];
        stream.read_exact(&mut body)?;

        let (head, body) = self.respond(target, &headers, &body);
        let (stream, length) = (stream.get_mut(), body.len());
        write!(stream, "HTTP/1.1 {head}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n")?;
        stream.write_all(&body)?;
        stream.flush()
    }

    fn respond(
        &self,
        target: &str,
        headers: &HashMap<String, &str>,
        body: &[u8],
    ) -> (String, Vec<u8>) {
        let (mut state, login) = (self.state.lock(), headers.get("authorization").copied());
        state.log.push((target.to_owned(), login.map(str::to_owned)));
        if state.login.is_some() && state.login != login {
            return ("401 No".to_owned(), Vec::new());
        }
        if let Some((_, head, body)) = state.answers.iter().find(|each| target.contains(each.0)) {
            return (head.clone(), body.clone().into_bytes());
        }

        if let Some(name) = target.strip_suffix(".git/info/lfs/objects/batch") {
            let (url, header) = state.storage.clone().unwrap_or((self.url.clone(), Value::Null));
            let mut batch: Value = serde_json::from_slice(body).unwrap();
            for object in batch["objects"].as_array_mut().unwrap() {
                let oid = object["oid"].as_str().unwrap();
                let href =
                    format!("{url}{name}/.git/lfs/objects/{}/{}/{oid}", &oid[..2], &oid[2..4]);
                object["actions"] = json!({"download": {"href": href, "header": header}});
            }
            return ("200 OK".to_owned(), batch.to_string().into_bytes());
        }
        if target.contains("/.git/lfs/") {
            return ("200 OK".to_owned(), fs::read(self.root.join(&target[1..])).unwrap());
        }
        let version = headers.get("git-protocol").filter(|_| !state.is_version_0);
        self.run_git(target, version.unwrap_or(&""), body)
    }

    fn run_git(&self, target: &str, version: &str, body: &[u8]) -> (String, Vec<u8>) {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut git = isolated("git", &self.root);
        git.arg("http-backend").env("GIT_PROJECT_ROOT", &self.root).envs([
            ("CONTENT_TYPE", "application/x-git-upload-pack-request"),
            ("GIT_HTTP_EXPORT_ALL", "1"),
            ("GIT_PROTOCOL", version),
            ("PATH_INFO", path),
            ("QUERY_STRING", query),
            ("REQUEST_METHOD", if body.is_empty() { "GET" } else { "POST" }),
        ]);
        git.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut git = git.spawn().unwrap();
        git.stdin.take().unwrap().write_all(body).unwrap();

        let output = git.wait_with_output().unwrap().stdout;
        let end = output.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap();
        let head = String::from_utf8_lossy(&output[..end]);
        let head = head.strip_prefix("Status: ").map_or(format!("200 OK\r\n{head}"), str::to_owned);
        (head, output[end + 4..].to_vec())
    }
}
