//! The containers of `docker run` on this node. Each has a directory with its record.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::{Mutex, MutexGuard};
use pontoon_agent::{Agent, ContainerDirectory};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_files::{damage, remove_tree, spare};
use pontoon_metrics::maps::Counted;
use pontoon_model::names::{DOCKER_CONTAINERS_DIRECTORY, NAMESPACE_DEFAULT};
use pontoon_mounts::NamedVolumes;
use tokio::sync::watch;

use super::ports::StartingPorts;
use super::record::{ContainerRecord, DockerRun, RunPhase};

const RECORD: &str = ContainerDirectory::RECORD;
/// Marks a container with `--rm`, whose record may be empty after a power failure.
const AUTO_REMOVE: &str = "auto-remove";
/// How long a container may take to start. Its image is here already.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A container of `docker run`.
pub struct DockerContainer {
    pub id: String,
    pub directory: ContainerDirectory,
    /// Held while the container is started, changed or removed, and while its files are read on the
    /// disk.
    pub actions: Arc<tokio::sync::Mutex<()>>,
    record: watch::Sender<ContainerRecord>,
    /// Held while the record is written.
    writing: Mutex<()>,
}

impl DockerContainer {
    /// A copy of the newest record.
    pub fn record(&self) -> ContainerRecord {
        self.record.borrow().clone()
    }

    /// Reads from the newest record.
    pub fn read<T>(&self, read: impl FnOnce(&ContainerRecord) -> T) -> T {
        read(&self.record.borrow())
    }

    /// Subscribes to changes of the record.
    pub fn subscribe(&self) -> watch::Receiver<ContainerRecord> {
        self.record.subscribe()
    }

    /// Waits for a start that is in progress, and returns the current run.
    pub async fn begun_run(&self) -> DockerResult<DockerRun> {
        let mut records = self.subscribe();
        let begun = async {
            let begun = records.wait_for(|record| record.run.phase != RunPhase::Starting).await;
            begun.map(|record| record.run.clone())
        };
        match tokio::time::timeout(START_TIMEOUT, begun).await {
            Ok(run) => run.map_err(DockerError::internal),
            Err(_) => Err(DockerError::internal(
                "the container did not start in time; the daemon's log may say why",
            )),
        }
    }

    /// Changes the record in memory only, for state that a restarted daemon determines again.
    pub fn note(&self, change: impl FnOnce(&mut ContainerRecord)) {
        self.record.send_modify(change);
    }

    /// Waits until the record is on the disk. Call it before a client hears that its change is
    /// made, or a crash could undo the change.
    ///
    /// # Errors
    /// 500 if the record cannot be written.
    pub(crate) async fn save(self: &Arc<Self>) -> DockerResult<()> {
        let container = Arc::clone(self);
        let written = pontoon_blocking::spawn(move || container.write()).await;
        written.map_err(DockerError::internal)?.map_err(|error| {
            DockerError::internal(format!(
                "cannot save the container {}, so a restart of the daemon may undo this change: {error}",
                self.id
            ))
        })
    }

    /// Changes the record in memory, and writes it in the background.
    pub(crate) fn change(self: &Arc<Self>, change: impl FnOnce(&mut ContainerRecord)) {
        self.change_if(|record| {
            change(record);
            true
        });
    }

    /// Like [`Self::change`], but does nothing more if `change` returns false.
    pub(crate) fn change_if(self: &Arc<Self>, change: impl FnOnce(&mut ContainerRecord) -> bool) {
        if self.record.send_if_modified(change) {
            self.write_in_background();
        }
    }

    /// Not in [`Self::change_if`], where it would be compiled for each change.
    fn write_in_background(self: &Arc<Self>) {
        let container = Arc::clone(self);
        pontoon_blocking::spawn(move || {
            if let Err(error) = container.write() {
                tracing::warn!(container = container.id, %error, "cannot write a container's record");
            }
        });
    }

    /// Writes the record. The record of a container with `--rm` is not synced to the disk, since it
    /// need not survive a power failure.
    fn write(&self) -> io::Result<()> {
        let _guard = self.writing.lock();
        let record = self.record();
        if record.is_removed {
            return Ok(());
        }
        let path = self.directory.path().join(RECORD);
        let bytes = serde_json::to_vec(&record)?;
        if record.request.host().auto_remove {
            fs::write(path.with_file_name(AUTO_REMOVE), "")?;
            let new = path.with_extension("new");
            fs::write(&new, bytes)?;
            return fs::rename(new, path);
        }
        self.directory.sync_pod()?;
        spare::write(&path, &bytes)
    }

    /// Removes the record of a container that has left the table, so that the next daemon does not
    /// bring the container back. Blocks while the record is written.
    pub(super) fn remove_record(&self) -> io::Result<()> {
        let _guard = self.writing.lock();
        unless_missing(fs::remove_file(self.directory.path().join(RECORD)))
    }

    /// Removes the record and all files. Blocks.
    fn remove_files(&self) -> io::Result<()> {
        self.remove_record()?;
        unless_missing(remove_tree(self.directory.path()))?;
        self.directory.remove_log()
    }
}

/// Removes a container's directory, its record first: the next daemon removes directories without a
/// record.
fn remove_directory(path: &Path) -> io::Result<()> {
    unless_missing(fs::remove_file(path.join(RECORD)))?;
    unless_missing(remove_tree(path))
}

fn unless_missing(removal: io::Result<()>) -> io::Result<()> {
    match removal {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// All containers of `docker run`, by id.
pub struct ContainerTable {
    data_dir: PathBuf,
    /// What could not be read when the daemon started: the directories of containers, or the
    /// directory of all. Nobody knows which volumes these containers use.
    unread: Vec<PathBuf>,
    containers: Counted<BTreeMap<String, Arc<DockerContainer>>>,
    pub(super) starting_ports: StartingPorts,
    /// The IDs of the containers that a restart policy is about to start, across changes of the
    /// agent.
    pub(super) to_restart: Counted<BTreeSet<String>>,
    /// See [`Self::lock_starts`].
    starts: Mutex<()>,
}

impl ContainerTable {
    /// Reads the containers below a node's data directory.
    pub fn open(data_dir: PathBuf) -> Self {
        let (mut containers, mut unread) = (BTreeMap::new(), Vec::new());
        let all = data_dir.join(DOCKER_CONTAINERS_DIRECTORY);
        let paths = directories(&all).unwrap_or_else(|error| {
            tracing::warn!(path = %all.display(), %error, "cannot list the containers");
            unread.push(all);
            Vec::new()
        });
        for path in paths {
            let id = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            match (ContainerDirectory::new(&data_dir, &id), read_record(&path)) {
                (Some(directory), Ok(Some(mut record))) => {
                    // No client waits for the start any more.
                    if record.run.phase == RunPhase::Starting {
                        record.run.phase = RunPhase::Restarting;
                    }
                    containers.insert(id.clone(), Arc::new(new_container(id, directory, record)));
                }
                (_, Err(error)) => {
                    let advice = format!(
                        "the container can't be loaded ({error}). Create it again with `docker \
                         run`. Copy what you need from layer/upper, then delete the directory and \
                         restart the daemon"
                    );
                    damage::report(&path, &advice);
                    unread.push(path);
                }
                _ => {
                    if let Err(error) = remove_directory(&path) {
                        tracing::warn!(path = %path.display(), %error, "cannot remove a container's files");
                    }
                }
            }
        }
        if let Err(error) = NamedVolumes::new(&data_dir).remove_leftovers() {
            tracing::warn!(%error, "cannot remove the rest of deleted volumes");
        }
        let containers = Counted::new(containers);
        let starting_ports = StartingPorts::default();
        Self {
            data_dir,
            unread,
            containers,
            starting_ports,
            to_restart: Counted::default(),
            starts: Mutex::default(),
        }
    }

    /// The containers of `docker run` that start or run, by their names, with their pods.
    pub(crate) fn live(&self, agent: &Agent) -> Vec<(String, Arc<Pod>)> {
        let pods = agent.local_runs().specs();
        let live = |record: &ContainerRecord| {
            let name = record.run.pod.as_ref().filter(|_| record.run.is_active())?.name.clone();
            Some((record.name.clone(), pods.get(&(NAMESPACE_DEFAULT.to_owned(), name))?.clone()))
        };
        self.all().iter().filter_map(|container| container.read(live)).collect()
    }

    /// Whether this local pod is the run of a container that starts or runs.
    pub fn is_live(&self, pod: &Pod) -> bool {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let container = self.of_pod(NAMESPACE_DEFAULT, name);
        container.is_some_and(|container| container.read(|record| record.run.is_active()))
    }

    /// Whether a container starts or runs.
    pub(crate) fn is_any_active(&self) -> bool {
        self.all().iter().any(|container| container.read(|record| record.run.is_active()))
    }

    /// While this is held, no container gets a pod or an address.
    pub(crate) fn lock_starts(&self) -> MutexGuard<'_, ()> {
        self.starts.lock()
    }

    /// Checks that all containers are known, before something is removed that none of them uses.
    ///
    /// # Errors
    /// 409 that names what cannot be read.
    pub fn check_complete(&self) -> DockerResult<()> {
        // The user may have removed a container that is not needed.
        match self.unread.iter().find(|path| path.symlink_metadata().is_ok()) {
            Some(path) => Err(DockerError::conflict(format!(
                "{} could not be read, so it is unknown which volumes are in use: restart the daemon, or repair the file system",
                path.display()
            ))),
            None => Ok(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<DockerContainer>>> {
        // Each change is a single map operation.
        self.containers.lock()
    }

    /// The containers, the oldest first.
    pub fn all(&self) -> Vec<Arc<DockerContainer>> {
        let mut all: Vec<_> = self.lock().values().cloned().collect();
        all.sort_by_key(|container| container.read(|record| record.created));
        all
    }

    /// Finds a container by its full ID or its name.
    pub fn get(&self, wanted: &str) -> Option<Arc<DockerContainer>> {
        let containers = self.lock();
        let is_named =
            |container: &&Arc<DockerContainer>| container.read(|record| record.name == wanted);
        containers.get(wanted).or_else(|| containers.values().find(is_named)).cloned()
    }

    /// The container whose run is the pod with this name.
    pub(crate) fn of_pod(&self, namespace: &str, name: &str) -> Option<Arc<DockerContainer>> {
        let is_run = |container: &&Arc<DockerContainer>| {
            container.read(|record| record.run.pod.as_ref().is_some_and(|run| run.name == name))
        };
        let containers = self.lock();
        containers.values().find(is_run).filter(|_| namespace == NAMESPACE_DEFAULT).cloned()
    }

    /// Adds a container, for which `prepare` writes files. If that fails, the container is removed
    /// again.
    ///
    /// # Errors
    /// 409 if the name is taken, and 500 if the directory cannot be written.
    pub async fn add(
        &self,
        id: String,
        record: ContainerRecord,
        prepare: impl FnOnce(&ContainerDirectory) -> io::Result<()> + Send + 'static,
    ) -> DockerResult<Arc<DockerContainer>> {
        let directory = ContainerDirectory::new(&self.data_dir, &id);
        let directory = directory.ok_or_else(|| DockerError::internal("the id is invalid"))?;
        let name = record.name.clone();
        let container = Arc::new(new_container(id.clone(), directory, record));
        // Other clients find it by its name, and could start it before its files are complete.
        let _guard = Arc::clone(&container.actions).lock_owned().await;
        {
            let mut containers = self.lock();
            check_name(&containers, &name, &id)?;
            containers.insert(id.clone(), Arc::clone(&container));
        }
        let written = Arc::clone(&container);
        let write = move || {
            fs::create_dir_all(written.directory.path())?;
            prepare(&written.directory)?;
            written.write()
        };
        let result = pontoon_blocking::spawn(write).await.map_err(io::Error::other);
        if let Err(error) = result.and_then(|result| result) {
            self.remove(&container);
            return Err(DockerError::internal(format!("cannot write the container: {error}")));
        }
        Ok(container)
    }

    /// Gives a container another name in memory. The caller saves the record.
    ///
    /// # Errors
    /// 409 if the name is taken.
    pub(crate) fn rename(&self, container: &Arc<DockerContainer>, name: &str) -> DockerResult<()> {
        let containers = self.lock();
        check_name(&containers, name, &container.id)?;
        container.note(|record| name.clone_into(&mut record.name));
        Ok(())
    }

    /// Removes a container from the table, and its files in the background. Returns false if the
    /// container was removed before.
    pub fn remove(&self, container: &Arc<DockerContainer>) -> bool {
        if self.lock().remove(&container.id).is_none() {
            return false;
        }
        container.record.send_modify(|record| record.is_removed = true);
        let container = Arc::clone(container);
        pontoon_blocking::spawn(move || {
            if let Err(error) = container.remove_files() {
                // The next daemon tries again.
                tracing::warn!(container = container.id, %error, "cannot remove a container's files");
            }
        });
        true
    }
}

/// The entries of the directory of all containers, which may not exist yet.
fn directories(all: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(all) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// Reads the record in a container's directory. `None` if there is none, as while the container
/// was created or removed.
fn read_record(path: &Path) -> io::Result<Option<ContainerRecord>> {
    let is_disposable = path.join(AUTO_REMOVE).exists();
    if !is_disposable {
        let is_intact = |bytes: &[u8]| serde_json::from_slice::<ContainerRecord>(bytes).is_ok();
        spare::repair(&path.join(RECORD), &is_intact)?;
    }
    match fs::read(path.join(RECORD)) {
        Err(error)
            if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind()) =>
        {
            Ok(None)
        }
        // After a power failure: only records of containers with `--rm` are not synced.
        Ok(bytes) if bytes.is_empty() && is_disposable => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

fn new_container(
    id: String,
    directory: ContainerDirectory,
    record: ContainerRecord,
) -> DockerContainer {
    let record = watch::Sender::new(record);
    DockerContainer {
        id,
        directory,
        actions: Default::default(),
        record,
        writing: Mutex::default(),
    }
}

fn check_name(
    containers: &BTreeMap<String, Arc<DockerContainer>>,
    name: &str,
    id: &str,
) -> DockerResult<()> {
    let holder = containers
        .values()
        .find(|container| container.id != id && container.read(|record| record.name == name));
    holder.map_or(Ok(()), |holder| {
        Err(DockerError::conflict(format!(
            "Conflict. The container name \"/{name}\" is already in use by container \"{}\". You have to remove (or rename) that container to be able to reuse that name.",
            holder.id
        )))
    })
}

#[cfg(test)]
pub(super) mod tests {
    use futures::{FutureExt, TryFutureExt};
    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;
    use crate::containers::{
        ContainerRequest, FoundContainer, leave, remove, rename, stop, update,
    };
    use crate::tests::engine_without_agent;

    pub(in crate::containers) fn record(name: &str) -> ContainerRecord {
        ContainerRecord {
            name: name.to_owned(),
            created: Timestamp::UNIX_EPOCH,
            image: "a:1".to_owned(),
            image_id: String::new(),
            request: Arc::default(),
            mounts: Vec::new(),
            run: Default::default(),
            is_removed: false,
            is_restarting: false,
        }
    }

    #[tokio::test]
    async fn a_removal_waits_until_a_restart_cannot_undo_it() {
        let dir = tempfile::tempdir().unwrap();
        let engine = engine_without_agent(dir.path());
        let container =
            engine.containers.add("0a".repeat(32), record("web"), |_| Ok(())).await.unwrap();
        let found = FoundContainer::Own(Arc::clone(&container));
        let mut removal = Box::pin(remove(&engine, &found, false, false));

        {
            let _slow_write = container.writing.lock();
            assert!((&mut removal).now_or_never().is_none());
        }
        removal.await.unwrap();
        assert!(ContainerTable::open(dir.path().to_owned()).all().is_empty());
    }

    #[tokio::test]
    async fn a_change_waits_until_a_restart_cannot_undo_it() {
        let dir = tempfile::tempdir().unwrap();
        let engine = engine_without_agent(dir.path());
        let request = Arc::new(ContainerRequest {
            host: json!({"RestartPolicy": {"Name": "unless-stopped"}}),
            endpoints: [("back".to_owned(), Value::Null)].into(),
            ..ContainerRequest::default()
        });
        let record = ContainerRecord { request, ..record("web") };
        let container = engine.containers.add("0a".repeat(32), record, |_| Ok(())).await.unwrap();
        let found = FoundContainer::Own(Arc::clone(&container));
        let settings = container.record().request.host();
        let add_setting = |host: &mut Value| {
            host["CpuShares"] = json!(2);
            Ok(settings)
        };

        let changes = [
            ("rename", rename(&engine, &container, "api").boxed_local()),
            ("update", update(&engine, &container, add_setting).map_ok(drop).boxed_local()),
            ("disconnect", leave(&engine, &container, "back", None).boxed_local()),
            ("stop", stop(&engine, &found, None, None).map_ok(drop).boxed_local()),
        ];
        for (name, mut change) in changes {
            let before = container.record();
            {
                let _slow_write = container.writing.lock();
                assert!((&mut change).now_or_never().is_none(), "{name}");
            }
            change.await.unwrap();
            let stored = fs::read(container.directory.path().join(RECORD)).unwrap();
            let stored: ContainerRecord = serde_json::from_slice(&stored).unwrap();
            assert_ne!(stored, before, "{name}");
            assert_eq!(stored, container.record(), "{name}");
        }
    }

    #[tokio::test]
    async fn containers_are_there_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let table = ContainerTable::open(dir.path().to_owned());
        let ids = ["0a", "0b", "0c"].map(|digits| digits.repeat(32));
        for (id, name) in ids.iter().zip(["web", "db", "job"]) {
            table.add(id.clone(), record(name), |_| Ok(())).await.unwrap();
        }
        let taken = table.add("0d".repeat(32), record("web"), |_| Ok(())).await.err().unwrap();
        assert!(taken.message.contains(&ids[0]), "{}", taken.message);
        let web = table.all().remove(0);
        assert!(table.rename(&web, "db").is_err());
        let containers = dir.path().join(DOCKER_CONTAINERS_DIRECTORY);
        // A power failure has lost the record of one, and another was being removed.
        fs::remove_file(containers.join(&ids[1]).join(RECORD)).unwrap();
        // One empty record has a spare copy, and the other has none.
        fs::write(containers.join(&ids[0]).join(RECORD), "").unwrap();
        spare::write(&containers.join(&ids[2]).join(RECORD), b"").unwrap();
        let again = ContainerTable::open(dir.path().to_owned());
        let found: Vec<_> =
            again.all().iter().map(|found| (found.id.clone(), found.record())).collect();
        assert_eq!(found, [(ids[0].clone(), record("web"))]);
        assert!(!containers.join(&ids[1]).exists() && containers.join(&ids[2]).exists());
        // Its volumes are unknown until the user removes it.
        assert!(table.check_complete().is_ok() && again.check_complete().is_err());
        fs::remove_dir_all(containers.join(&ids[2])).unwrap();
        assert!(again.check_complete().is_ok());
        // A container with `--rm` need not survive a power failure.
        fs::write(containers.join(&ids[0]).join(AUTO_REMOVE), "").unwrap();
        fs::write(containers.join(&ids[0]).join(RECORD), "").unwrap();
        ContainerTable::open(dir.path().to_owned()).check_complete().unwrap();
        assert!(!containers.join(&ids[0]).exists());
    }
}
