//! `hello store`: a small database for demonstrations and tests, which keeps lists of JSON values
//! in a file. A change is durable before it is acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use pontoon_files::LockedFile;
use serde_json::{Value, json};

use super::{json_response, pod_name, serve};

/// The largest value, and the most values in a list.
const VALUE_BYTES_MAX: usize = 64 << 10;
const VALUES_MAX: usize = 10_000;
/// The list with the name of the pod for each start.
const STARTS: &str = "starts";

/// Serves the store in this directory until a signal stops it. Only one store can have the lock
/// `witness`.
///
/// # Errors
/// When another store has the directory or the lock, or the file is damaged.
pub(super) async fn run(port: u16, dir: &Path, witness: Option<&Path>) -> anyhow::Result<ExitCode> {
    let mut store = ListStore::open(dir, witness)?;
    store.append(STARTS, json!(pod_name()))?;
    let store = Arc::new(Mutex::new(store));
    serve(port, move |request, _| respond(Arc::clone(&store), request)).await
}

async fn respond(
    store: Arc<Mutex<ListStore>>,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (parts, body) = request.into_parts();
    let Ok(body) = Limited::new(body, VALUE_BYTES_MAX).collect().await else {
        return json_response(StatusCode::PAYLOAD_TOO_LARGE, &json!("the value is too large"));
    };
    let list = parts.uri.path().trim_matches('/');
    let mut store = store.lock();
    match store.apply(&parts.method, list, &body.to_bytes()) {
        Ok((status, value)) => json_response(status, &value),
        Err(error) => json_response(StatusCode::INTERNAL_SERVER_ERROR, &json!(error.to_string())),
    }
}

/// Lists of JSON values in a file.
struct ListStore {
    file: PathBuf,
    lists: BTreeMap<String, VecDeque<Value>>,
    _locks: Vec<LockedFile>,
}

impl ListStore {
    fn open(dir: &Path, witness: Option<&Path>) -> anyhow::Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
        let own_lock = dir.join("lock");
        let locks = [Some(own_lock.as_path()), witness].into_iter().flatten().map(lock);
        let locks = locks.collect::<anyhow::Result<_>>()?;
        let file = dir.join("lists.json");
        let lists = match fs::read(&file) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .with_context(|| format!("read {}: it is damaged", file.display()))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(error).with_context(|| format!("read {}", file.display())),
        };
        Ok(Self { file, lists, _locks: locks })
    }

    /// Carries out a request for a list. Returns the status and the body of the response.
    fn apply(
        &mut self,
        method: &Method,
        list: &str,
        body: &[u8],
    ) -> io::Result<(StatusCode, Value)> {
        match *method {
            Method::GET => {
                Ok((StatusCode::OK, json!(self.lists.get(list).unwrap_or(&VecDeque::new()))))
            }
            Method::POST if self.lists.get(list).is_some_and(|list| list.len() >= VALUES_MAX) => {
                Ok((StatusCode::INSUFFICIENT_STORAGE, json!("the list is full")))
            }
            Method::POST => match serde_json::from_slice::<Value>(body) {
                Ok(value) => {
                    self.append(list, value.clone())?;
                    Ok((StatusCode::CREATED, value))
                }
                Err(error) => Ok((StatusCode::BAD_REQUEST, json!(error.to_string()))),
            },
            Method::DELETE => match self.lists.get_mut(list).and_then(VecDeque::pop_front) {
                Some(value) => {
                    self.save()?;
                    Ok((StatusCode::OK, value))
                }
                None => Ok((StatusCode::NOT_FOUND, Value::Null)),
            },
            _ => Ok((StatusCode::METHOD_NOT_ALLOWED, Value::Null)),
        }
    }

    fn append(&mut self, list: &str, value: Value) -> io::Result<()> {
        self.lists.entry(list.to_owned()).or_default().push_back(value);
        self.save()
    }

    fn save(&self) -> io::Result<()> {
        let bytes = serde_json::to_vec(&self.lists).expect("plain data becomes JSON");
        pontoon_files::write_private(&self.file, &bytes)
    }
}

/// Locks a file. If another store has the lock, adds the name of this pod to `FILE.refused`.
fn lock(path: &Path) -> anyhow::Result<LockedFile> {
    let file = File::create(path).with_context(|| format!("open {}", path.display()))?;
    match LockedFile::try_lock(file) {
        Ok(locked) => Ok(locked),
        Err(TryLockError::WouldBlock) => {
            let refused = format!("{}.refused", path.display());
            let mut refused = File::options().create(true).append(true).open(refused)?;
            writeln!(refused, "{}", pod_name().unwrap_or_default())?;
            bail!("another process holds the lock file {}", path.display())
        }
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("lock {}", path.display()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_outlive_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let witness = dir.path().join("witness");
        let mut store = ListStore::open(&dir.path().join("a"), Some(&witness)).unwrap();
        for (method, body, status, value) in [
            (Method::POST, "1", 201, json!(1)),
            (Method::POST, r#"{"b":2}"#, 201, json!({"b": 2})),
            (Method::POST, "?", 400, json!("expected value at line 1 column 1")),
            (Method::GET, "", 200, json!([1, {"b": 2}])),
            (Method::DELETE, "", 200, json!(1)),
            (Method::PUT, "", 405, json!(null)),
        ] {
            let response = store.apply(&method, "x", body.as_bytes()).unwrap();
            assert_eq!((response.0.as_u16(), response.1), (status, value), "{method} {body}");
        }
        // Neither its directory nor the witness can be used twice.
        for other in ["a", "b"] {
            let error = ListStore::open(&dir.path().join(other), Some(&witness)).err().unwrap();
            assert!(error.to_string().contains("another process holds the lock"), "{error}");
        }
        assert_eq!(
            fs::read_to_string(dir.path().join("witness.refused")).unwrap().lines().count(),
            1
        );
        drop(store);
        let mut store = ListStore::open(&dir.path().join("a"), Some(&witness)).unwrap();
        for (status, value) in [(200, json!({"b": 2})), (404, json!(null))] {
            let response = store.apply(&Method::DELETE, "x", b"").unwrap();
            assert_eq!((response.0.as_u16(), response.1), (status, value));
        }
    }
}
