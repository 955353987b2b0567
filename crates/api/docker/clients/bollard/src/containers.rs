//! Containers.

use bollard::container::{AttachContainerResults, LogOutput};
use bollard::errors::Error;
use bollard::models::{
    ContainerCreateBody, ContainerStateStatusEnum, ContainerUpdateBody, HostConfig, Mount,
    MountTmpfsOptions, MountType, PortBinding, RestartPolicy, RestartPolicyNameEnum,
};
use bollard::query_parameters::{
    AttachContainerOptionsBuilder, ContainerArchiveInfoOptionsBuilder,
    CreateContainerOptionsBuilder, DownloadFromContainerOptionsBuilder,
    ListContainersOptionsBuilder, LogsOptionsBuilder, RemoveContainerOptionsBuilder,
    RenameContainerOptionsBuilder, ResizeContainerTTYOptionsBuilder, StatsOptionsBuilder,
    TopOptionsBuilder, UploadToContainerOptionsBuilder,
};
use bollard::{Docker, body_full, body_stream};
use futures_util::{TryStreamExt, stream};
use tokio::io::AsyncWriteExt;

use crate::{IMAGE, status_of};

const MEMORY: i64 = 300 << 20;

/// Creates a container of the image.
async fn create(docker: &Docker, name: &str, body: ContainerCreateBody) -> Result<(), Error> {
    let options = CreateContainerOptionsBuilder::new().name(name).build();
    let body = ContainerCreateBody { image: Some(IMAGE.to_owned()), ..body };
    let created = docker.create_container(Some(options), body).await?;
    assert_eq!(created.id.len(), 64);
    Ok(())
}

/// Starts a container that sleeps.
pub async fn run(docker: &Docker, name: &str) -> Result<(), Error> {
    create(docker, name, ContainerCreateBody::default()).await?;
    docker.start_container(name, None).await
}

pub async fn remove(docker: &Docker, name: &str) -> Result<(), Error> {
    let options = RemoveContainerOptionsBuilder::new().force(true).build();
    docker.remove_container(name, Some(options)).await
}

async fn status(docker: &Docker, name: &str) -> Result<ContainerStateStatusEnum, Error> {
    let state = docker.inspect_container(name, None).await?.state.unwrap();
    Ok(state.status.unwrap())
}

fn shell(script: &str) -> Option<Vec<String>> {
    Some(["sh", "-c", script].map(str::to_owned).to_vec())
}

/// Restarts, pauses, renames and kills a container.
pub async fn states(docker: &Docker) -> Result<(), Error> {
    run(docker, "one").await?;
    let started = async || -> Result<Option<String>, Error> {
        Ok(docker.inspect_container("one", None).await?.state.unwrap().started_at)
    };
    let before = started().await?;
    docker.restart_container("one", None).await?;
    assert_ne!(before, started().await?);
    docker.pause_container("one").await?;
    assert_eq!(status(docker, "one").await?, ContainerStateStatusEnum::PAUSED);
    docker.unpause_container("one").await?;
    assert_eq!(status(docker, "one").await?, ContainerStateStatusEnum::RUNNING);

    let options = TopOptionsBuilder::new().ps_args("aux").build();
    let processes = docker.top_processes("one", Some(options)).await?;
    assert!(processes.titles.unwrap().contains(&"PID".to_owned()));
    let options = StatsOptionsBuilder::new().stream(false).build();
    let stats: Vec<_> = docker.stats("one", Some(options)).try_collect().await?;
    let [stats] = stats.as_slice() else { panic!("{stats:?}") };
    assert_eq!(stats.name.as_deref(), Some("/one"));
    assert!(stats.memory_stats.as_ref().unwrap().usage.unwrap() > 0);

    let options = RenameContainerOptionsBuilder::new().name("two").build();
    docker.rename_container("one", options).await?;
    docker.kill_container("two", None).await?;
    // A program that a signal has killed has an exit code above 128, which is an error here.
    let waited = docker.wait_container("two", None).try_collect::<Vec<_>>().await;
    assert!(matches!(waited, Err(Error::DockerContainerWaitError { code: 137, .. })), "{waited:?}");
    assert_eq!(status(docker, "two").await?, ContainerStateStatusEnum::EXITED);
    docker.remove_container("two", None).await?;
    assert_eq!(status_of(docker.inspect_container("two", None).await), Some(404));
    Ok(())
}

/// Reads logs, and talks to a shell.
pub async fn output(docker: &Docker) -> Result<(), Error> {
    for tty in [false, true] {
        let cmd = shell("printf first; echo; printf last");
        create(docker, "log", ContainerCreateBody { cmd, tty: Some(tty), ..Default::default() })
            .await?;
        docker.start_container("log", None).await?;
        let waited: Vec<_> = docker.wait_container("log", None).try_collect().await?;
        assert_eq!(waited[0].status_code, 0);
        let options = LogsOptionsBuilder::new().follow(true).stdout(true).tail("all").build();
        let log: Vec<_> = docker.logs("log", Some(options)).try_collect().await?;
        assert_eq!(log.iter().all(|line| matches!(line, LogOutput::Console { .. })), tty);
        let text: String = log.iter().map(ToString::to_string).collect();
        assert_eq!(text.replace('\r', ""), "first\nlast");
        assert_eq!(docker.container_changes("log").await?, None);
        docker.remove_container("log", None).await?;
    }

    let body =
        ContainerCreateBody { cmd: shell("sh"), open_stdin: Some(true), ..Default::default() };
    create(docker, "shell", body).await?;
    docker.start_container("shell", None).await?;
    let size = ResizeContainerTTYOptionsBuilder::new().w(50).h(50).build();
    docker.resize_container_tty("shell", size).await?;
    let options = AttachContainerOptionsBuilder::new().stream(true).stdin(true).stdout(true);
    let AttachContainerResults { output, mut input } =
        docker.attach_container("shell", Some(options.build())).await?;
    input.write_all(b"echo $((6 * 7))\nexit\n").await?;
    let output: Vec<_> = output.try_collect().await?;
    assert_eq!(output.iter().map(ToString::to_string).collect::<String>(), "42\n");
    docker.wait_container("shell", None).try_collect::<Vec<_>>().await?;
    docker.remove_container("shell", None).await
}

/// Sets what a container can have, and changes it.
pub async fn settings(docker: &Docker) -> Result<(), Error> {
    let port =
        PortBinding { host_ip: Some("127.0.0.1".to_owned()), host_port: Some("4443".to_owned()) };
    let bind = Mount {
        target: Some("/host".to_owned()),
        source: Some("/tmp".to_owned()),
        typ: Some(MountType::BIND),
        consistency: Some("default".to_owned()),
        ..Mount::default()
    };
    let options =
        MountTmpfsOptions { options: Some(vec![vec!["exec".to_owned()]]), ..Default::default() };
    let memory = Mount {
        target: Some("/memory".to_owned()),
        typ: Some(MountType::TMPFS),
        tmpfs_options: Some(options),
        ..Mount::default()
    };
    let mounts = Some(vec![bind, memory]);
    let host = HostConfig {
        mounts: mounts.clone(),
        port_bindings: Some([("443/tcp".to_owned(), Some(vec![port]))].into()),
        ..HostConfig::default()
    };
    let body = ContainerCreateBody {
        host_config: Some(host.clone()),
        exposed_ports: Some(vec!["8080".to_owned()]),
        ..ContainerCreateBody::default()
    };
    create(docker, "set", body).await?;
    docker.start_container("set", None).await?;
    let found = docker.inspect_container("set", None).await?;
    let found_host = found.host_config.unwrap();
    assert_eq!((&found_host.mounts, found_host.cap_add), (&mounts, None));
    assert_eq!(found_host.port_bindings, host.port_bindings);
    let exposed = found.config.unwrap().exposed_ports.unwrap();
    assert!(exposed.iter().any(|port| port.starts_with("8080")), "{exposed:?}");

    let policy = RestartPolicy {
        name: Some(RestartPolicyNameEnum::ON_FAILURE),
        maximum_retry_count: Some(3),
    };
    let update = ContainerUpdateBody {
        memory: Some(MEMORY),
        memory_swap: Some(MEMORY),
        restart_policy: Some(policy.clone()),
        ..ContainerUpdateBody::default()
    };
    docker.update_container("set", update).await?;
    let updated = docker.inspect_container("set", None).await?.host_config.unwrap();
    assert_eq!((updated.memory, updated.restart_policy), (Some(MEMORY), Some(policy)));
    remove(docker, "set").await
}

/// Copies files to a container that does not run, and back.
pub async fn files(docker: &Docker, archive: Vec<u8>) -> Result<(), Error> {
    create(docker, "files", ContainerCreateBody::default()).await?;
    let options = UploadToContainerOptionsBuilder::new().path("/tmp").build();
    let chunks: Vec<_> = archive.chunks(64 << 10).map(|chunk| chunk.to_vec().into()).collect();
    for body in [body_stream(stream::iter(chunks)), body_full(archive.clone().into())] {
        docker.upload_to_container("files", Some(options.clone()), body).await?;
    }
    let path = "/tmp/bin/busybox";
    let options = ContainerArchiveInfoOptionsBuilder::new().path(path).build();
    let found = docker.get_container_archive_info("files", Some(options)).await?;
    assert_eq!(found.name, "busybox");
    let options = DownloadFromContainerOptionsBuilder::new().path(path).build();
    let downloaded = docker.download_from_container("files", Some(options));
    let chunks: Vec<_> = downloaded.try_collect().await?;
    let size = usize::try_from(found.size).unwrap();
    assert!(chunks.iter().map(|chunk| chunk.len()).sum::<usize>() > size);
    let exported: Vec<_> = docker.export_container("files").try_collect().await?;
    assert!(exported.iter().map(|chunk| chunk.len()).sum::<usize>() > 2 * size);
    Ok(())
}

/// Removes the containers that do not run.
pub async fn prune(docker: &Docker) -> Result<(), Error> {
    let list = async || {
        let options = ListContainersOptionsBuilder::new().all(true).build();
        docker.list_containers(Some(options)).await
    };
    let containers = list().await?;
    assert!(containers.iter().all(|container| container.image.as_deref() == Some(IMAGE)));
    assert_eq!(containers.len(), 1, "{containers:?}");
    let pruned = docker.prune_containers(None).await?;
    assert_eq!(pruned.containers_deleted.unwrap(), [containers[0].id.clone().unwrap()]);
    assert!(list().await?.is_empty());
    Ok(())
}
