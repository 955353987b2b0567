//! Registers the services and checks that are defined in the node's files (`--consul-config-dir`),
//! and keeps them registered as long as the files define them. Like any client, this uses the HTTP
//! API of the node's Consul agent, which Pontoon serves itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use http::{Request, header};
use pontoon_files::write_private;
use pontoon_http::{client, full};
use serde::de::IgnoredAny;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::ApiBackend;
use super::reload::{ReloadQueue, ReloadReply};
use crate::definitions::{Definition, DefinitionKind, DefinitionToken, RegistrationKey};
use crate::probe::{CheckReporter, CheckResult, ScriptCheck, kill_orphans};
use crate::{Caller, definitions};

/// How often the files are read.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// How often missing registrations are repaired, like Consul's anti-entropy.
const SYNC_INTERVAL: Duration = Duration::from_secs(60);
/// The timeout for requests to the agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit on responses, and the buffer of the in-memory connection.
const RESPONSE_MAX: usize = 64 << 20;
const BUFFER_BYTES: usize = 64 << 10;
/// The limits on the size and number of files.
const FILE_MAX: u64 = 512 << 10;
const FILES_MAX: usize = 4096;

/// The definitions of all files, and the problems with them.
#[derive(Default)]
struct ParsedFiles {
    /// The definitions by the key of their registration.
    definitions: BTreeMap<RegistrationKey, Definition>,
    /// Kind and lower-case id of each defined service and check, to find duplicates.
    defined_ids: BTreeSet<(DefinitionKind, String)>,
    problems: Vec<String>,
    /// Ignored settings of Consul's agent, by file.
    settings: Vec<String>,
}

impl ParsedFiles {
    /// Reads all files of a directory, sorted by name.
    fn read(dir: &Path) -> ParsedFiles {
        let mut parsed = ParsedFiles::default();
        match list_files(dir) {
            Ok(files) => files.iter().for_each(|file| parsed.add(file)),
            Err(message) => parsed.problems.push(message),
        }
        parsed
    }

    fn add(&mut self, file: &Path) {
        let parsed = read_text(file).and_then(|text| definitions::parse(&text));
        let (definitions, settings) = match parsed {
            Ok(parsed) => (parsed.definitions, parsed.settings),
            Err(message) => return self.problems.push(format!("{}: {message}", file.display())),
        };
        if !settings.is_empty() {
            self.settings.push(format!("{}: {}", file.display(), settings.join(", ")));
        }
        for definition in definitions {
            // The service or check itself, and the checks of a service.
            let ids: Vec<_> = definition.registrations().map(|part| part.lookup_key()).collect();
            match ids.iter().find(|id| self.defined_ids.contains(*id)) {
                Some((_, id)) => {
                    let message = format!("{}: {id:?} is defined twice", file.display());
                    self.problems.push(message);
                }
                None => {
                    self.defined_ids.extend(ids);
                    self.definitions.insert(definition.registered.clone(), definition);
                }
            }
        }
    }
}

/// The files with definitions: `.json` and `.hcl`.
fn list_files(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let dir = resolve_protected(dir)?;
    let failed = |error: io::Error| format!("read {}: {error}", dir.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(&dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if matches!(extension, Some("json" | "hcl")) {
            files.push(path);
        }
    }
    if files.len() > FILES_MAX {
        return Err(format!("{} has more than {FILES_MAX} files", dir.display()));
    }
    files.sort();
    Ok(files)
}

fn read_text(file: &Path) -> Result<String, String> {
    let mut content = Vec::new();
    let file = fs::File::open(resolve_protected(file)?);
    // One byte more than allowed shows that the file is too large.
    let read = file.and_then(|file| file.take(FILE_MAX + 1).read_to_end(&mut content));
    let bytes = read.map_err(|error| error.to_string())? as u64;
    if bytes > FILE_MAX {
        return Err(format!("it has more than {FILE_MAX} bytes"));
    }
    pontoon_text::decode(&content).map(String::from).map_err(|error| error.to_string())
}

/// Resolves a path, and rejects it if users other than root can write to the target or a directory
/// above: the files can define scripts, which run as root.
fn resolve_protected(path: &Path) -> Result<PathBuf, String> {
    let failed = |error: io::Error| format!("read {}: {error}", path.display());
    let real = path.canonicalize().map_err(failed)?;
    // The daemon runs as root; unit tests may run as another user.
    let trusted_owners = [0, rustix::process::geteuid().as_raw()];
    for part in real.ancestors() {
        let meta = fs::metadata(part).map_err(failed)?;
        let is_writable_by_others = meta.mode() & 0o022 != 0;
        // In a sticky directory such as /tmp, users cannot replace the files of others.
        let is_sticky_parent = part != real && meta.mode() & 0o1000 != 0;
        if !trusted_owners.contains(&meta.uid()) || (is_writable_by_others && !is_sticky_parent) {
            let part = part.display();
            return Err(format!(
                "users other than root can write to {part}: change its owner to root, and run chmod go-w"
            ));
        }
    }
    Ok(real)
}

/// This node's Consul agent, called through its HTTP API over an in-memory connection.
#[derive(Clone)]
struct LocalAgent(ApiBackend);

impl LocalAgent {
    /// Returns the body of the response. A response with an error status is an error.
    async fn send(&self, mut request: Request<Bytes>) -> Result<Bytes, String> {
        let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
        let api = self.0.clone();
        let serving = async move {
            // Only root can write the files, so this caller is the operator.
            match api {
                ApiBackend::Server(server) => server.serve(theirs, Caller::unrestricted()).await,
                ApiBackend::Relay(relay) => relay.serve(theirs, Caller::unrestricted()).await,
            }
        };
        let _serving = AbortOnDropHandle::new(tokio::spawn(serving));
        request.headers_mut().insert(header::HOST, header::HeaderValue::from_static("localhost"));

        let exchange = client::fetch(Box::new(ours), request.map(full), RESPONSE_MAX);
        let response = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let response = response.map_err(|timeout| timeout.to_string())?;
        let response = response.map_err(|error| error.to_string())?;

        let (status, body) = (response.status(), response.into_body());
        match status.is_success() {
            true => Ok(body),
            false => Err(String::from_utf8_lossy(&body).trim().to_owned()),
        }
    }

    /// Kind and lower-case id of all registrations that a token can read.
    async fn list_registered(
        &self,
        token: &DefinitionToken,
    ) -> Result<BTreeSet<(DefinitionKind, String)>, String> {
        let mut found = BTreeSet::new();
        for kind in [DefinitionKind::Service, DefinitionKind::Check] {
            let listed: BTreeMap<String, IgnoredAny> =
                serde_json::from_slice(&self.send(token.list(kind)).await?)
                    .map_err(|error| error.to_string())?;
            found.extend(listed.into_keys().map(|id| (kind, id.to_ascii_lowercase())));
        }
        Ok(found)
    }
}

/// Reports the results of the script checks of a definition.
struct ScriptReporter {
    agent: LocalAgent,
    /// The key of the definition.
    key: RegistrationKey,
}

impl CheckReporter for ScriptReporter {
    fn report(&self, result: CheckResult) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.agent.send(self.key.report(&result)).await.map(drop) })
    }
}

/// All registrations that may exist at the agent. They are recorded in a file, since a definition
/// may be removed while no daemon runs.
struct RegistrationRecord {
    file: PathBuf,
    registered: BTreeSet<RegistrationKey>,
    /// Whether `registered` has the registrations of earlier daemons.
    is_loaded: bool,
}

impl RegistrationRecord {
    fn new(file: PathBuf) -> Self {
        Self { file, registered: BTreeSet::new(), is_loaded: false }
    }

    /// Adds the registrations of earlier daemons, unless that was done before.
    fn load(&mut self) -> Result<(), String> {
        if self.is_loaded {
            return Ok(());
        }
        let mut recorded = match fs::read(&self.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeSet::new(),
            text => text
                .and_then(|text| Ok(serde_json::from_slice(&text)?))
                .map_err(|error| self.unreadable(&error))?,
        };
        let is_complete = self.registered.is_subset(&recorded);
        self.registered.append(&mut recorded);
        self.is_loaded = true;
        if is_complete { Ok(()) } else { self.save() }
    }

    fn unreadable(&self, error: &io::Error) -> String {
        format!(
            "read {}: {error}; services that were removed from the files may stay registered until it can be read, or you remove it",
            self.file.display()
        )
    }

    fn may_have_registrations(&self) -> bool {
        !self.is_loaded || !self.registered.is_empty()
    }

    /// Writes the file, unless that would overwrite registrations which are not loaded yet.
    fn save(&self) -> Result<(), String> {
        if !self.is_loaded {
            return Ok(());
        }
        let text = serde_json::to_vec(&self.registered).expect("keys can always be encoded");
        let written = write_private(&self.file, &text);
        written.map_err(|error| format!("write {}: {error}", self.file.display()))
    }
}

/// Syncs registrations with the files.
struct DefinitionSync {
    agent: LocalAgent,
    record: RegistrationRecord,
    /// The definitions that are registered in their current form.
    synced: BTreeMap<RegistrationKey, Definition>,
    /// When [`Self::synced`] was last compared with the agent.
    verified_at: Instant,
    /// Registrations that no file defined at the last read. They are removed if the next read does
    /// not find them either, since a user may be writing a file.
    undefined: BTreeSet<RegistrationKey>,
    scripts: Vec<RunningScript>,
}

/// Why the files are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Timer,
    /// A client has finished editing the files, and waits until the registrations match them.
    Reload,
}

/// A script check that runs until this is dropped.
struct RunningScript {
    script: ScriptCheck,
    /// The key of its definition.
    key: RegistrationKey,
    _task: AbortOnDropHandle<()>,
}

/// Registers the definitions in `dir` and runs their script checks, until this is dropped. Without
/// a directory, only removes earlier registrations. `problem` gets a message for the user, or
/// `None` if all is well. Each request in `reloads` gets the outcome of a read that began after it.
pub(super) async fn run(
    dir: Option<PathBuf>,
    record_file: PathBuf,
    api: ApiBackend,
    problem: watch::Sender<Option<String>>,
    reloads: ReloadQueue,
) {
    // The script checks of this daemon have the path of its file in their environment. After a
    // crash, they are recognized by this path.
    let marker = record_file.display().to_string();
    if let Ok(Err(error)) = pontoon_blocking::spawn(move || kill_orphans(&marker)).await {
        tracing::warn!(%error, "cannot kill the script checks that a crashed daemon has left behind");
    }
    let mut record = RegistrationRecord::new(record_file);
    // `sync` tries again, and returns the error.
    drop(record.load());
    let mut definition_sync = DefinitionSync {
        agent: LocalAgent(api),
        record,
        synced: BTreeMap::new(),
        verified_at: Instant::now(),
        undefined: BTreeSet::new(),
        scripts: Vec::new(),
    };
    let mut reported_settings = Vec::new();
    let has_dir = dir.is_some();
    let mut requests: Vec<ReloadReply> = Vec::new();
    loop {
        let trigger = if requests.is_empty() { Trigger::Timer } else { Trigger::Reload };
        let dir = dir.clone();
        let read_files = move || dir.map(|dir| ParsedFiles::read(&dir)).unwrap_or_default();
        let Ok(parsed) = pontoon_blocking::spawn(read_files).await else { return };
        if parsed.settings != reported_settings {
            reported_settings = parsed.settings;
            let files = reported_settings.join("; ");
            tracing::info!(
                files,
                "ignoring settings of Consul's agent; `pontoon daemon --help` lists the options of this node"
            );
        }
        let mut problems = parsed.problems;
        let is_complete = problems.is_empty();
        problems.extend(definition_sync.sync(&parsed.definitions, is_complete, trigger).await);
        let message = (!problems.is_empty()).then(|| {
            format!("service definition files (--consul-config-dir): {}", problems.join("; "))
        });
        publish_problem(&problem, &message);
        for reply in requests {
            // The client may have disconnected.
            drop(reply.send(message.clone().map_or(Ok(()), Err)));
        }

        let needs_timer = has_dir || definition_sync.record.may_have_registrations();
        requests = tokio::select! {
            requests = reloads.next_requests() => requests,
            () = tokio::time::sleep(READ_INTERVAL), if needs_timer => Vec::new(),
        };
    }
}

/// Publishes the problem, and logs it if it has changed.
fn publish_problem(problem: &watch::Sender<Option<String>>, message: &Option<String>) {
    problem.send_if_modified(|before| {
        let is_new = before != message;
        if is_new && let Some(message) = message {
            tracing::warn!("{message}");
        }
        before.clone_from(message);
        is_new
    });
}

impl DefinitionSync {
    /// Registers new and changed definitions. If `definitions` is complete because all files were
    /// readable, also removes registrations that no file defines any more. Returns errors.
    async fn sync(
        &mut self,
        definitions: &BTreeMap<RegistrationKey, Definition>,
        is_complete: bool,
        trigger: Trigger,
    ) -> Vec<String> {
        let defined: BTreeSet<_> =
            definitions.values().flat_map(Definition::registrations).collect();
        let mut errors: Vec<_> = self.record.load().err().into_iter().collect();
        // Recorded first, so that every registration can be removed later.
        let count_before = self.record.registered.len();
        self.record.registered.extend(defined.iter().cloned());
        if self.record.registered.len() != count_before {
            errors.extend(self.record.save().err());
        }
        let registered = &self.record.registered;
        let undefined: BTreeSet<_> =
            registered.difference(&defined).filter(|_| is_complete).cloned().collect();
        let removed_keys = match trigger {
            Trigger::Timer => &self.undefined & &undefined,
            Trigger::Reload => undefined.clone(),
        };
        self.undefined = undefined;
        self.scripts.retain(|running| match definitions.get(&running.key) {
            Some(definition) => definition.scripts.contains(&running.script),
            None => !removed_keys.contains(&running.key),
        });
        let defined_ids: BTreeSet<_> = defined.iter().map(RegistrationKey::lookup_key).collect();
        for key in &removed_keys {
            self.synced.remove(key);
            // A key includes the token. If the files define the same service or check with another
            // token, the new registration replaces the old one.
            let removed = match defined_ids.contains(&key.lookup_key()) {
                true => Ok(()),
                false => self.agent.send(key.deregister()).await.map(drop),
            };
            match removed {
                Ok(()) => drop(self.record.registered.remove(key)),
                Err(message) => errors.push(format!("deregister {}: {message}", describe(key))),
            }
        }
        if !removed_keys.is_empty() {
            errors.extend(self.record.save().err());
        }
        if trigger == Trigger::Reload || self.verified_at.elapsed() >= SYNC_INTERVAL {
            self.verify().await;
        }
        for (key, definition) in definitions {
            if self.synced.get(key) == Some(definition) {
                continue;
            }
            match self.agent.send(definition.register()).await {
                Ok(_) => {
                    self.synced.insert(key.clone(), definition.clone());
                    self.run_scripts(key, definition);
                }
                Err(message) => errors.push(format!("{}: {message}", describe(key))),
            }
        }
        errors
    }

    /// Compares [`Self::synced`] with the agent: registrations that other clients have removed from
    /// the agent are forgotten, so that [`Self::sync`] repeats them.
    async fn verify(&mut self) {
        let tokens: BTreeSet<_> = self.synced.keys().map(|key| key.token.clone()).collect();
        for token in tokens {
            match self.agent.list_registered(&token).await {
                Ok(existing) => self.synced.retain(|key, definition| {
                    let exists = |part: RegistrationKey| existing.contains(&part.lookup_key());
                    key.token != token || definition.registrations().all(exists)
                }),
                Err(error) => tracing::debug!(error, "cannot list the registrations of the agent"),
            }
        }
        self.verified_at = Instant::now();
    }

    /// Starts the script checks of a definition that do not run yet.
    fn run_scripts(&mut self, key: &RegistrationKey, definition: &Definition) {
        for script in &definition.scripts {
            if !self.scripts.iter().any(|running| running.script == *script && running.key == *key)
            {
                let marker = self.record.file.display().to_string();
                let reporter = ScriptReporter { agent: self.agent.clone(), key: key.clone() };
                let task = tokio::spawn(script.clone().run(marker, Arc::new(reporter)).boxed());
                let (script, key) = (script.clone(), key.clone());
                self.scripts.push(RunningScript {
                    script,
                    key,
                    _task: AbortOnDropHandle::new(task),
                });
            }
        }
    }
}

/// The service or check of a registration, for messages.
fn describe(key: &RegistrationKey) -> String {
    let kind = match key.kind {
        DefinitionKind::Service => "service",
        DefinitionKind::Check => "check",
    };
    format!("the {kind} {:?}", key.id)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// A directory with these files.
    fn dir_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            fs::write(dir.path().join(name), text).unwrap();
        }
        dir
    }

    #[test]
    fn files_are_read_in_order_with_their_problems() {
        let dir = dir_with(&[
            ("b.json", r#"{"service": {"name": "web", "port": 2}}"#),
            ("a.hcl", r#"service { name = "Web" port = 1 } check { name = "disk" ttl = "10s" }"#),
            ("notes.txt", "nothing"),
            ("c.json", "{"),
        ]);
        let parsed = ParsedFiles::read(dir.path());
        let ids: Vec<_> = parsed.definitions.keys().map(|key| key.id.as_str()).collect();
        assert_eq!(ids, ["Web", "disk"]);
        let [duplicate, damaged] = &parsed.problems[..] else { panic!("{:?}", parsed.problems) };
        assert!(duplicate.contains("b.json: \"web\" is defined twice"), "{duplicate}");
        assert!(damaged.contains("c.json"), "{damaged}");
        assert!(!ParsedFiles::read(&dir.path().join("none")).problems.is_empty());
    }

    #[test]
    fn files_that_others_can_write_are_rejected() {
        let dir = dir_with(&[("a.hcl", r#"service { name = "web" port = 1 }"#)]);
        for path in [dir.path().join("a.hcl"), dir.path().to_owned()] {
            let set_mode =
                |mode| fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            set_mode(0o777);
            let problems = ParsedFiles::read(dir.path()).problems;
            assert!(problems[0].contains("other than root can write"), "{problems:?}");
            set_mode(0o755);
            assert_eq!(ParsedFiles::read(dir.path()).problems, Vec::<String>::new());
        }
    }

    /// Registrations are only removed if there is no problem.
    #[test]
    fn settings_of_consuls_agent_are_no_problem() {
        // From a Windows editor: with `\r\n` and a byte order mark.
        let agent = ("agent.hcl", "datacenter = \"dc1\"\r\nlog_level = \"INFO\"\r\n");
        let web = ("web.hcl", "\u{feff}service {\r\n  name = \"web\"\r\n  port = 8080\r\n}\r\n");
        let read = |files: &[_]| ParsedFiles::read(dir_with(files).path());
        let parsed = read(&[agent, web]);
        assert_eq!((parsed.definitions.len(), parsed.problems), (1, Vec::new()));
        let parsed = read(&[agent]);
        assert_eq!((parsed.definitions.len(), parsed.problems), (0, Vec::new()));
    }

    #[test]
    fn a_record_is_kept_until_it_can_be_read() {
        let dir = dir_with(&[(
            "a.hcl",
            r#"service { name = "db" port = 1 } check { name = "disk" ttl = "10s" }"#,
        )]);
        let keys: Vec<_> = ParsedFiles::read(dir.path()).definitions.into_keys().collect();
        let file = dir.path().join("record");
        let open = || RegistrationRecord::new(file.clone());
        let mut first = open();
        first.load().unwrap();
        first.registered.insert(keys[0].clone());
        first.save().unwrap();
        let text = fs::read(&file).unwrap();
        fs::write(&file, "[").unwrap();
        let mut second = open();
        let error = second.load().unwrap_err();
        assert!(error.contains("stay registered"), "{error}");
        assert!(second.may_have_registrations());
        second.registered.insert(keys[1].clone());
        second.save().unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"[");
        // It can be read again.
        fs::write(&file, text).unwrap();
        second.load().unwrap();
        let mut third = open();
        third.load().unwrap();
        assert!(third.registered.iter().eq(&keys), "{error}");
    }

    #[test]
    fn invalid_text_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("latin1.hcl"), b"name = \"\xe4\"").unwrap();
        assert!(ParsedFiles::read(dir.path()).problems[0].contains("line 1 is not valid UTF-8"));
    }
}
