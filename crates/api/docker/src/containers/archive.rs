//! `docker cp`, `docker export` and `docker diff`: the files of a container, running or not.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, TryStreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_agent::{ContainerFiles, ContainerKey, FileArchive, FileStat, file_changes};
use pontoon_backoff::Schedule;
use pontoon_container::{Mount, MountKind, Rootfs, StoppedContainer};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::spec::TaskMount;
use pontoon_docker_types::{engine, respond};
use pontoon_engine::containers::{
    DockerContainer, FoundContainer, access_error, check_pods_known, no_such_container, running_key,
};
use pontoon_http::Body;
use pontoon_model::volumes::absolute_path;
use pontoon_mounts::NamedVolumes;
use pontoon_mounts::fill::fill_volumes;
use pontoon_tree::{ChangeKind, ExtractOptions};
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;
use tokio_util::io::StreamReader;

use super::view::complete_view;
use crate::server::DockerServer;

const STAT_HEADER: &str = "x-docker-container-path-stat";
const TAR: HeaderValue = HeaderValue::from_static("application/x-tar");
const READ_ONLY: &str = "container rootfs is marked read-only";
/// How long the last run of a container may take to unmount its root filesystem, and the pauses
/// between the checks.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(5), Duration::from_millis(500));

/// The files of a container. A stopped container is locked, since its start would change the files.
struct OpenFiles {
    files: ContainerFiles,
    guard: Option<OwnedMutexGuard<()>>,
}

impl OpenFiles {
    async fn of(server: &DockerServer, found: &FoundContainer) -> DockerResult<Self> {
        if let Ok(key) = running_key(found) {
            return Self::of_running(server, &key).await;
        }
        let FoundContainer::Own(container) = found else {
            return Err(DockerError::conflict(format!(
                "Container {} is not running, and its files are gone",
                found.id()
            )));
        };
        let guard = container.actions.clone().lock_owned().await;
        if container.read(|record| record.is_removed) {
            return Err(no_such_container(&container.id));
        }
        let (begun, mut backoff) = (Instant::now(), BACKOFF.start());
        while has_mounts(server, container).await? {
            // The container was started meanwhile.
            if let Ok(key) = running_key(found) {
                return Self::of_running(server, &key).await;
            }
            if begun.elapsed() > UNMOUNT_TIMEOUT {
                let why = "the last run of the container still uses its files; try again";
                return Err(DockerError::unavailable(why));
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        let stopped = stopped(server, container).await.map_err(DockerError::internal)?;
        let files = ContainerFiles::Stopped(Box::new(stopped));
        Ok(Self { files, guard: Some(guard) })
    }

    async fn of_running(server: &DockerServer, key: &ContainerKey) -> DockerResult<Self> {
        let agent = server.engine.access().await?;
        let pid = agent.container_info(key).await.map_err(access_error)?.pid;
        let files = pid.map(ContainerFiles::of_process).transpose();
        let files = files.map_err(DockerError::internal)?;
        // The process may have exited before, and another process may have its PID.
        let newest = agent.container_info(key).await.map_err(access_error)?.pid;
        match files.filter(|_| newest == pid) {
            Some(files) => Ok(Self { files, guard: None }),
            None => Err(DockerError::conflict("the container has just exited; try again")),
        }
    }
}

/// Whether the last run of a container has its files mounted. A second mount would damage them.
async fn has_mounts(server: &DockerServer, container: &DockerContainer) -> DockerResult<bool> {
    let pod = container.read(|record| record.run.pod.as_ref().map(|pod| pod.uid.clone()));
    let Some(uid) = pod else { return Ok(false) };
    check_pods_known(&server.engine).await?;
    let agent = server.engine.access().await;
    Ok(agent.is_ok_and(|agent| agent.may_have_mounts(&uid)))
}

/// A stopped container with its volumes. New ones first get the image's files, as at a start.
async fn stopped(
    server: &DockerServer,
    container: &DockerContainer,
) -> io::Result<StoppedContainer> {
    let volumes = NamedVolumes::new(&server.engine.data_dir());
    let image = StoppedContainer {
        rootfs: Rootfs { layers: container.directory.lower_layers() },
        writable_layer: Some(container.directory.layer()),
        mounts: Vec::new(),
        mount_dir: container.directory.path().join("mounts"),
        volatile_layer: false,
    };
    let (mut mounts, mut filled) = (Vec::new(), Vec::new());
    for mount in container.read(|record| record.mounts.clone()) {
        let Some(source) = source_of(&mount, &volumes) else { continue };
        if mount.bind_options.create_mountpoint && !source.exists() {
            std::fs::create_dir_all(&source)?;
        }
        if !source.exists() {
            continue;
        }
        let target = absolute_path(&mount.target);
        if mount.r#type == "volume" && !mount.volume_options.no_copy {
            filled.push((source.clone(), target.clone()));
        }
        mounts.push(Mount { target, kind: MountKind::Bind { source }, read_only: mount.read_only });
    }
    fill_volumes(image.clone(), filled).await?;
    Ok(StoppedContainer { mounts, ..image })
}

/// The files of a mount on the node; `None` if only a running container has them.
fn source_of(mount: &TaskMount, volumes: &NamedVolumes) -> Option<PathBuf> {
    match mount.r#type.as_str() {
        "bind" => Some(PathBuf::from(&mount.source)),
        "volume" if mount.volume_options.subpath.is_empty() => {
            volumes.get(&mount.source).ok().flatten()?.directory()
        }
        _ => None,
    }
}

/// `HEAD`, `GET` and `PUT` of `/containers/{id}/archive`.
pub(super) async fn archive(
    server: &DockerServer,
    call: &mut DockerCall,
    found: &FoundContainer,
    wanted: &str,
) -> DockerResult<Response<Body>> {
    let path = call.parameter("path").map(str::to_owned);
    let path =
        path.ok_or_else(|| DockerError::bad_request("bad parameter: path cannot be empty"))?;
    let failed = |error: io::Error| file_error(&error, &path, wanted);
    if call.method == Method::PUT {
        return extract(server, call, found, &path).await.map_err(|error| match error {
            ExtractError::Files(error) => failed(error),
            ExtractError::Other(error) => error,
        });
    }
    let OpenFiles { files, guard } = OpenFiles::of(server, found).await?;
    if call.method == Method::HEAD {
        let stat = files.stat(path.clone()).await.map_err(failed)?;
        let mut response = respond::empty(StatusCode::OK);
        response.headers_mut().insert(STAT_HEADER, stat_header(&stat)?);
        return Ok(response);
    }
    if let (FoundContainer::Own(container), Some(_)) = (found, &guard) {
        // The archive would lack the files of such a volume.
        let (path, mounts) =
            (PathBuf::from(absolute_path(&path)), container.read(|record| record.mounts.clone()));
        let overlaps = |mount: &&TaskMount| {
            path.starts_with(&mount.target) || Path::new(&mount.target).starts_with(&path)
        };
        mounts.iter().filter(overlaps).try_for_each(|mount| check_mounted(server, mount))?;
    }
    let (stat, archive) = files.pack(path.clone()).await.map_err(failed)?;
    let mut response = tar_response(archive, guard);
    response.headers_mut().insert(STAT_HEADER, stat_header(&stat)?);
    Ok(response)
}

fn file_error(error: &io::Error, path: &str, container: &str) -> DockerError {
    match error.kind() {
        io::ErrorKind::NotFound => DockerError::not_found(format!(
            "Could not find the file {path} in container {container}"
        )),
        io::ErrorKind::NotADirectory => {
            DockerError::bad_request("extraction point is not a directory")
        }
        io::ErrorKind::ReadOnlyFilesystem => DockerError::internal(READ_ONLY),
        io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => {
            DockerError::bad_request(error.to_string())
        }
        _ => DockerError::internal(error),
    }
}

enum ExtractError {
    Files(io::Error),
    Other(DockerError),
}

impl From<DockerError> for ExtractError {
    fn from(error: DockerError) -> Self {
        Self::Other(error)
    }
}

async fn extract(
    server: &DockerServer,
    call: &mut DockerCall,
    found: &FoundContainer,
    path: &str,
) -> Result<Response<Body>, ExtractError> {
    let OpenFiles { files, guard } = OpenFiles::of(server, found).await?;
    if let FoundContainer::Own(container) = found
        && guard.is_some()
    {
        check_writable(server, container, path)?;
    }
    let owner = match call.flag("copyUIDGID") {
        true => owner(server, files.clone(), found).await.map_err(ExtractError::Files)?,
        false => None,
    };
    let options = ExtractOptions {
        keeps_kinds: call.flag("noOverwriteDirNonDir"),
        owner,
        skips_devices: false,
    };
    let archive = StreamReader::new(call.take_body()?.into_data_stream());
    files.extract(path.to_owned(), archive, options).await.map_err(ExtractError::Files)?;
    drop(guard);
    Ok(respond::empty(StatusCode::OK))
}

/// Fails if a stopped container could not write there itself, or would not find the files.
fn check_writable(
    server: &DockerServer,
    container: &DockerContainer,
    path: &str,
) -> DockerResult<()> {
    let path = absolute_path(path);
    let (mounts, has_read_only_root) =
        container.read(|record| (record.mounts.clone(), record.request.host().readonly_rootfs));
    let above = mounts.iter().filter(|mount| Path::new(&path).starts_with(&mount.target));
    let deepest = above.max_by_key(|mount| mount.target.len());
    if deepest.map_or(has_read_only_root, |mount| mount.read_only) {
        return Err(DockerError::internal(READ_ONLY));
    }
    deepest.map_or(Ok(()), |mount| check_mounted(server, mount))
}

/// Fails for a volume that a stopped container does not have.
fn check_mounted(server: &DockerServer, mount: &TaskMount) -> DockerResult<()> {
    let volumes = NamedVolumes::new(&server.engine.data_dir());
    if mount.r#type != "volume" || source_of(mount, &volumes).is_some() {
        return Ok(());
    }
    Err(DockerError::conflict(format!(
        "the volume at {} is mounted only while the container runs; start it first",
        mount.target
    )))
}

/// The ids of the container's user, by its own files.
async fn owner(
    server: &DockerServer,
    files: ContainerFiles,
    found: &FoundContainer,
) -> io::Result<Option<(u32, u32)>> {
    let view = complete_view(server, found).await;
    let user = view.config["User"].as_str().unwrap_or_default();
    if user.is_empty() {
        return Ok(None);
    }
    let users = files.clone().read_text("/etc/passwd").await?;
    let groups = files.read_text("/etc/group").await?;
    Ok(ids(user, &users, &groups))
}

/// Looks up `USER[:GROUP]`, by names or numbers.
fn ids(user: &str, users: &str, groups: &str) -> Option<(u32, u32)> {
    let (user, group) = user.split_once(':').unwrap_or((user, ""));
    let find = |text: &str, name: &str| -> Option<Vec<String>> {
        let fields =
            text.lines().map(|line| line.split(':').map(str::to_owned).collect::<Vec<_>>());
        let is_wanted = |fields: &Vec<String>| fields.first().is_some_and(|first| first == name);
        fields.into_iter().find(is_wanted)
    };
    let entry = find(users, user);
    let number = |fields: &Option<Vec<String>>, index: usize| {
        fields.as_ref().and_then(|fields| fields.get(index)?.parse::<u32>().ok())
    };
    let uid = user.parse().ok().or_else(|| number(&entry, 2))?;
    let gid = match group {
        "" => number(&entry, 3).unwrap_or(0),
        group => group.parse().ok().or_else(|| number(&find(groups, group), 2))?,
    };
    Some((uid, gid))
}

/// Streams an archive. The container is locked until its end.
fn tar_response(archive: FileArchive, guard: Option<OwnedMutexGuard<()>>) -> Response<Body> {
    let frames = archive.map(move |chunk| {
        let _locked = &guard;
        chunk
    });
    let mut response = Response::new(StreamBody::new(frames.map_ok(Frame::data)).boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, TAR);
    response
}

fn stat_header(stat: &FileStat) -> DockerResult<HeaderValue> {
    let described = json!({
        "name": stat.name,
        "size": stat.size,
        "mode": go_mode(stat.mode),
        "mtime": engine::time(stat.modified),
        "linkTarget": stat.link_target,
    });
    HeaderValue::try_from(STANDARD.encode(described.to_string())).map_err(DockerError::internal)
}

/// Type and permissions of a file in the bits of Go.
fn go_mode(mode: u32) -> u32 {
    let kind = match mode & 0o170_000 {
        0o040_000 => 1 << 31,
        0o120_000 => 1 << 27,
        0o060_000 => 1 << 26,
        0o020_000 => (1 << 26) | (1 << 21),
        0o010_000 => 1 << 25,
        0o140_000 => 1 << 24,
        _ => 0,
    };
    let special = [(0o4000, 23), (0o2000, 22), (0o1000, 20)];
    let special = special.iter().filter(|(bit, _)| mode & bit != 0).map(|(_, shift)| 1 << shift);
    special.fold(kind | (mode & 0o777), |mode, bit: u32| mode | bit)
}

/// `GET /containers/{id}/export`.
pub(super) async fn export(
    server: &DockerServer,
    found: &FoundContainer,
) -> DockerResult<Response<Body>> {
    let OpenFiles { files, guard } = OpenFiles::of(server, found).await?;
    let archive = files.export().await.map_err(DockerError::internal)?;
    Ok(tar_response(archive, guard))
}

/// `GET /containers/{id}/changes`.
pub(super) async fn changes(found: &FoundContainer) -> DockerResult<Response<Body>> {
    let FoundContainer::Own(container) = found else {
        let why = "only containers of `docker run` keep their changes";
        return Err(DockerError::unsupported(why));
    };
    let directory = container.directory.clone();
    let compare = move || file_changes(&directory.layer(), &directory.image_layers());
    let found = pontoon_blocking::spawn(compare).await.map_err(DockerError::internal)?;
    let kind = |kind| match kind {
        ChangeKind::Modified => 0,
        ChangeKind::Added => 1,
        ChangeKind::Deleted => 2,
    };
    let found = found.map_err(DockerError::internal)?;
    let changes = found
        .iter()
        .map(|change| json!({"Path": change.path.to_string_lossy(), "Kind": kind(change.kind)}));
    let changes: Vec<Value> = changes.collect();
    respond::json(&if changes.is_empty() { Value::Null } else { json!(changes) })
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    #[test]
    fn modes_are_those_of_go() {
        for (mode, go) in [
            (0o040_755, 2_147_484_141),
            (0o100_644, 420),
            (0o120_777, 134_218_239),
            (0o104_755, (1 << 23) | 0o755),
        ] {
            assert_eq!(go_mode(mode), go, "{mode:o}");
        }
    }

    #[test]
    fn clients_learn_of_a_header_what_a_file_is() {
        let stat = FileStat {
            name: "hosts".to_owned(),
            size: 7,
            mode: 0o100_644,
            modified: Some(Timestamp::UNIX_EPOCH),
            link_target: String::new(),
        };
        let header = STANDARD.decode(stat_header(&stat).unwrap()).unwrap();
        let described: Value = serde_json::from_slice(&header).unwrap();
        let time = "1970-01-01T00:00:00Z";
        let expected =
            json!({"name": "hosts", "size": 7, "mode": 420, "mtime": time, "linkTarget": ""});
        assert_eq!(described, expected);
    }

    #[test]
    fn users_are_looked_up_in_the_container() {
        let users = "root:x:0:0::/:/bin/sh\nweb:x:33:34::/:/bin/sh\n";
        for (user, expected) in [
            ("web", Some((33, 34))),
            ("7", Some((7, 0))),
            ("web:staff", Some((33, 50))),
            ("web:9", Some((33, 9))),
            ("nobody", None),
            ("web:nosuch", None),
        ] {
            assert_eq!(ids(user, users, "staff:x:50:\n"), expected, "{user}");
        }
    }
}
