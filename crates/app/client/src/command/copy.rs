//! `pontoon cp`: copies files into or out of a running container. The node's side is a built-in
//! command of `exec`; see [`pontoon_streaming::copy`].

mod pack;
mod unpack;

use std::io::{self, BufWriter, IsTerminal, Read, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use k8s_openapi::api::core::v1::{Pod, Volume};
use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::names::ANNOTATION_CONTAINER;
use pontoon_streaming::copy::{ChunkedWriter, CopyCommand, CopySource};
use pontoon_units::format_progress;
use serde_json::{Value, json};
use tokio::io::AsyncWrite;
use tokio::sync::oneshot;
use tokio_util::io::SyncIoBridge;

use self::pack::LocalFiles;
use super::entry::{BLOCK_BYTES, Target, no_running_pod};
use super::exec::session::{self, PodCommand};
use super::resolver::{self, display_name::ReplicaName};
use crate::cli::{CopyLocation, CopyOptions, Global, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, Stdout, UsageError};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(global: &Global, options: CopyOptions) -> anyhow::Result<ExitCode> {
    use CopyLocation::{Container, Local};
    let (service, path, local, is_upload) = match (&options.source, &options.destination) {
        (Local(local), Container { service, path }) => (service, path, local.as_deref(), true),
        (Container { service, path }, Local(local)) => (service, path, local.as_deref(), false),
        _ => bail!(UsageError(
            "exactly one of the two paths must be in a container, such as web:/app/file".to_owned()
        )),
    };
    let is_terminal =
        if is_upload { io::stdin().is_terminal() } else { io::stdout().is_terminal() };
    if local.is_none() && is_terminal {
        bail!(UsageError("- is for a tar archive, so use a pipe or name a file".to_owned()));
    }
    let list = |path| LocalFiles::list(path, options.follow_link);
    let files = local.filter(|_| is_upload).map(list).transpose()?;

    let client = DaemonClient::choose(global, &options.choice.cluster).await?;
    let chosen = resolver::Target::choose(&client, &options.choice, service.as_deref()).await?;
    let target = Target::find(&client, &chosen.namespace, &chosen.name).await?;
    client.announce();
    let _awake = target.wake(&client).await?;
    let pod = target.pod(&client).await?;
    let pod = pod.with_context(|| no_running_pod(&client, &chosen.namespace, &chosen.name))?;
    let sidecar = match &target {
        Target::Service(service) => service.sidecar.clone(),
        Target::Pod(_) => None,
    };
    // Sidecars come after a service's own container.
    let own = pod.spec.as_ref().and_then(|spec| Some(spec.containers.first()?.name.clone()));
    let container = options.container.clone().or(sidecar).or(own).unwrap_or_default();

    let replica = Replica { client: &client, pod, container, output: global.output };
    if is_upload {
        replica.upload(files, local.unwrap_or("standard input"), path).await
    } else {
        replica.download(path, options.follow_link, local).await
    }
}

/// Counts the bytes that are read, for the progress.
struct Counted<R> {
    inner: R,
    bytes: Arc<AtomicU64>,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.bytes.fetch_add(length as u64, Ordering::Relaxed);
        Ok(length)
    }
}

struct Progress {
    bytes: Arc<AtomicU64>,
    total: Option<u64>,
}

impl Progress {
    fn new(total: Option<u64>) -> Self {
        Self { bytes: Arc::default(), total }
    }

    fn count<R>(&self, inner: R) -> Counted<R> {
        Counted { inner, bytes: Arc::clone(&self.bytes) }
    }

    async fn show(&self) -> std::convert::Infallible {
        let spinner = output::spinner("copying");
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            // The archive is a little larger than its files.
            let bytes = self.bytes.load(Ordering::Relaxed).min(self.total.unwrap_or(u64::MAX));
            spinner.set_message(format!("copying: {}", format_progress(bytes, self.total)));
        }
    }
}

/// A running container.
struct Replica<'c> {
    client: &'c DaemonClient,
    pod: Pod,
    container: String,
    output: OutputFormat,
}

impl Replica<'_> {
    /// Such as `web.1`.
    fn name(&self) -> String {
        let replica = ReplicaName::of(&json!(self.pod.metadata)).filter(|it| it.is_numbered);
        replica.map(|it| it.name).or_else(|| self.pod.metadata.name.clone()).unwrap_or_default()
    }

    /// Runs the node's side of the copy, and returns its `Status`. `None` after Ctrl-C.
    async fn exchange(
        &self,
        command: &CopyCommand,
        input: Option<Box<dyn Read + Send>>,
        stdout: &mut (impl AsyncWrite + Unpin),
        progress: &Progress,
    ) -> anyhow::Result<Option<Value>> {
        let options = PodCommand {
            namespace: self.pod.metadata.namespace.clone().unwrap_or_default(),
            pod: self.pod.metadata.name.clone().unwrap_or_default(),
            container: Some(self.container.clone()),
            command: command.words(),
            stdin: input.is_some(),
            ..PodCommand::default()
        };
        let mut stderr = tokio::io::stderr();
        tokio::select! {
            biased;
            () = crate::terminal::interrupted() => Ok(None),
            status = session::pipe_status(self.client, &options, input, stdout, &mut stderr) => {
                status.map(Some)
            }
            never = progress.show() => match never {},
        }
    }

    fn check(&self, status: &Value) -> anyhow::Result<()> {
        // Only a program has an exit code, so the node has looked for one.
        ensure!(
            status["details"]["causes"][0]["reason"] != "ExitCode",
            "node {} is too old for `pontoon cp`; run `pontoon upgrade` there",
            self.pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
        );
        ensure!(status["status"] == "Success", output::text(&status["message"]));
        Ok(())
    }

    /// Without `files`, sends the archive on standard input.
    async fn upload(
        &self,
        files: Option<LocalFiles>,
        from: &str,
        path: &str,
    ) -> anyhow::Result<ExitCode> {
        let source = files.as_ref().map_or(CopySource::Archive, |files| files.source.clone());
        let progress = Progress::new(files.as_ref().map(|files| files.bytes));
        let (reader, writer) = io::pipe()?;
        let (failed, mut failure) = oneshot::channel();
        // A read of standard input can't be canceled, so this is no thread of the runtime.
        std::thread::spawn(move || {
            if let Err(error) = write_upload(files, &writer) {
                drop(failed.send(error));
            }
        });

        let command = CopyCommand::Unpack { path: path.to_owned(), source };
        let (input, mut target) = (Box::new(progress.count(reader)), Vec::new());
        let replica = self.name();
        let context = || format!("can't copy {from} to {replica}:{path}");
        let status = self.exchange(&command, Some(input), &mut target, &progress).await;
        let Some(status) = status.with_context(context)? else { return Ok(session::interrupted()) };
        if let Err(error) = self.check(&status) {
            // The pipe breaks if the node gives up first.
            let own = failure.try_recv().ok().filter(|own| !is_broken_pipe(own));
            return Err(own.unwrap_or(error)).with_context(context);
        }

        let target = output::one_line(&String::from_utf8_lossy(&target));
        let is_on_volume = is_on_volume(&self.pod, &self.container, &target);
        if !is_on_volume {
            output::note(&format!(
                "warning: {target} isn't on a volume, so only this replica has the copy, and loses \
                 it when it's replaced, such as by the next deploy"
            ));
        }
        let result = json!({
            "replica": replica, "pod": self.pod.metadata.name, "path": target,
            "isOnVolume": is_on_volume,
        });
        output::print_result(
            self.output,
            &result,
            &format!("copied {from} to {replica}:{target}"),
        )?;
        Ok(ExitCode::SUCCESS)
    }

    /// Without a `destination`, writes the archive to standard output.
    async fn download(
        &self,
        path: &str,
        follows_link: bool,
        destination: Option<&str>,
    ) -> anyhow::Result<ExitCode> {
        let progress = Progress::new(None);
        let (mut writer, reader) = tokio::io::duplex(8 * BLOCK_BYTES);
        let mut archive = progress.count(SyncIoBridge::new(reader));
        let (source, local) = (path.to_owned(), destination.map(str::to_owned));
        let receiving = tokio::task::spawn_blocking(move || match local {
            Some(local) => unpack::stage(archive, &source, &local).map(Some),
            None => {
                io::copy(&mut archive, &mut Stdout)?;
                Stdout.flush()?;
                Ok(None)
            }
        });

        let command = CopyCommand::Pack { path: path.to_owned(), follows_link };
        let status = self.exchange(&command, None, &mut writer, &progress).await;
        drop(writer);
        // From here on, the temporary files are deleted with this value.
        let staged = receiving.await?;

        let replica = self.name();
        let to = destination.unwrap_or("standard output");
        let context = || format!("can't copy {replica}:{path} to {to}");
        match status {
            Ok(None) => return Ok(session::interrupted()),
            Ok(Some(status)) => self.check(&status).with_context(context)?,
            // The pipe breaks if this side gives up first.
            Err(error) if output::is_stdout_closed(&error) && staged.is_err() => {}
            Err(error) => bail!("{}: {error:#}", context()),
        }
        let Some(staged) = staged.with_context(context)? else {
            output::note(&format!("copied {replica}:{path}"));
            return Ok(ExitCode::SUCCESS);
        };

        let target = staged.commit().with_context(context)?.display().to_string();
        let result = json!({"replica": replica, "pod": self.pod.metadata.name, "path": target});
        output::print_result(
            self.output,
            &result,
            &format!("copied {replica}:{path} to {target}"),
        )?;
        Ok(ExitCode::SUCCESS)
    }
}

/// After an error, the end mark is missing, so the node discards what it has.
fn write_upload(files: Option<LocalFiles>, output: impl Write) -> anyhow::Result<()> {
    let mut chunks = ChunkedWriter(BufWriter::with_capacity(BLOCK_BYTES, output));
    match files {
        Some(files) => files.pack(&mut chunks)?,
        None => drop(io::copy(&mut io::stdin(), &mut chunks)?),
    }
    Ok(chunks.finish()?)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::BrokenPipe)
}

/// Whether the files at a path outlast the pod.
fn is_on_volume(pod: &Pod, container: &str, path: &str) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mounts =
        all.filter(|it| it.name == container).flat_map(|it| it.volume_mounts.iter().flatten());
    let above = mounts.filter(|mount| Path::new(path).starts_with(&mount.mount_path));
    let Some(mount) = above.max_by_key(|mount| mount.mount_path.len()) else { return false };

    // A named volume of Docker is an `emptyDir` with settings.
    let settings: Option<ContainerSettings> =
        annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER);
    let named = settings.and_then(|mut settings| settings.volumes.remove(&mount.name));
    let is_temporary = |volume: &Volume| volume.empty_dir.is_some() || volume.ephemeral.is_some();
    named.is_some_and(|volume| !volume.name.is_empty())
        || spec.volumes.iter().flatten().any(|it| it.name == mount.name && !is_temporary(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_that_outlast_the_pod_count() {
        let settings = json!({"volumes": {"a": {"name": "shop_data"}}}).to_string();
        let mounts = [("a", "/data"), ("b", "/data/tmp"), ("c", "/srv")];
        let mounts = mounts.map(|(name, path)| json!({"name": name, "mountPath": path}));
        let pod = json!({
            "metadata": {"annotations": {ANNOTATION_CONTAINER: settings}},
            "spec": {
                "containers": [{"name": "web", "volumeMounts": mounts}],
                "volumes": [
                    {"name": "a", "emptyDir": {}},
                    {"name": "b", "emptyDir": {}},
                    {"name": "c", "hostPath": {"path": "/srv"}},
                ],
            },
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();

        let paths = ["/data", "/srv/a", "/data/tmp/a", "/database", "/app"];
        let expected = [true, true, false, false, false];
        assert_eq!(paths.map(|path| is_on_volume(&pod, "web", path)), expected);
    }
}
