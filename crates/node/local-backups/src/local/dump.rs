//! Saves the output of a command, such as `pg_dumpall`, in place of the files of a volume.
//!
//! The container's image goes into the same snapshot, so it is kept exactly as long as the dump,
//! and a node can restore it without access to any other repository.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::ContainerKey;
use pontoon_backup_types::FailureKind;
use pontoon_backup_types::hooks::{DumpMethod, DumpOptions};
use pontoon_container::{ExecSession, ExecSpec};
use pontoon_data_wire::backup::requests::{JobError, Outcome, SnapshotJob};
use pontoon_data_wire::backup::staging::Staging;
use pontoon_data_wire::backup_layout::{IMAGES_PATH, dump_path, recipe_path};
use pontoon_data_wire::volume_files::{DumpSource, VolumeFiles};
use pontoon_data_wire::{ClaimName, ReportStep};
use pontoon_database_engines::scripts::{dump_command, load_command};
use pontoon_image::{Image, ImageLayout, Origin};
use pontoon_local_databases::hook_command::{Ending, Failed, argv, finish_within};
use pontoon_restic::{Backup, Client, Source};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use super::LocalBackups;
use super::hook::{owner_of, runs};
use super::volumes::used_volumes;

/// How long the rest of a dump may take to be saved once its command has exited. A program that
/// the command has left behind may hold the pipe open forever.
const END_WAIT: Duration = Duration::from_mins(30);
/// The image is uploaded after the dump, and gets extra time for a link as slow as this.
const SLOW_BYTES_PER_SECOND: u64 = 32 << 10;
/// The exit code with which a command says that a dump cannot save the database (`EX_CONFIG`).
const REFUSED: i32 = 78;

impl LocalBackups {
    /// The outcome has no snapshot if the container is not running. An error of the kind `Pause`
    /// says that another attempt would fail too, so that the volume needs a pause after all.
    pub(super) async fn save_dump(
        self: &Arc<Self>,
        job: &SnapshotJob,
        (claim, files): (ClaimName, VolumeFiles),
        source: &DumpSource,
        report: &Arc<ReportStep>,
    ) -> Result<Outcome, JobError> {
        let volumes = vec![(claim.clone(), files.clone())];
        let users =
            move |this: &Self| this.agent.running_users(&used_volumes(&this.locate(volumes, &[])?));
        let pods = self.block("find the pods", users).await?;
        let found = pods.iter().find_map(|pod| Dump::of(pod, source));
        let Some(dump) = found.filter(|dump| runs(&self.agent, &dump.container)) else {
            return Ok(Outcome::default());
        };

        let backup = Backup {
            tags: job.tags.to_strings(),
            stream: Some(dump_path(&claim)),
            ..Backup::new(&job.host, Vec::new())
        };
        self.save_output(&self.client(job, report), &dump, (claim, files), backup, report).await
    }

    /// Saves the output of a command as the stream of `backup`, with the container's recipe and
    /// image as its sources.
    pub(super) async fn save_output(
        self: &Arc<Self>,
        client: &Client,
        dump: &Dump,
        (claim, files): (ClaimName, VolumeFiles),
        mut backup: Backup,
        report: &Arc<ReportStep>,
    ) -> Result<Outcome, JobError> {
        // A dump is expensive, and would be started in vain while the target is down.
        client.open().await?;

        let failed = |error: io::Error| JobError::local("describe the container", &error);
        let recipe = Staging::create(&self.data_dir).map_err(failed)?;
        let load = dump.load.clone();
        let written =
            self.volumes.write_recipe(&dump.container, &claim, &files, load, recipe.path());
        let image = written.await.map_err(failed)?;

        report(format!("verifying the image of {}", dump.owner));
        let layout = self.lay_out_intact(image.clone()).await;
        backup.sources.push(Source::new(recipe.path(), recipe_path(&claim)));
        match &layout {
            Some(layout) => backup.sources.push(Source::new(layout.path(), IMAGES_PATH)),
            None => tracing::warn!(pod = dump.owner, "backing up a dump without its image"),
        }

        report(format!("starting the {} of {}", dump.noun, dump.owner));
        let spec = ExecSpec { argv: dump.argv.clone(), ..ExecSpec::default() };
        let session = self.agent.containers().exec_in(&dump.container, spec).await;
        let session = session.map_err(|error| dump.failure(&format!("cannot run: {error}")))?;
        let image_bytes = layout.as_ref().map_or(0, |layout| layout.bytes);
        let end_wait = END_WAIT + Duration::from_secs(image_bytes / SLOW_BYTES_PER_SECOND);
        let outcome = dump.save(session, client, &backup, end_wait).await?;

        // A restore can still get a pulled image from its registry.
        let damaged = image.filter(|image| layout.is_none() && image.origin != Origin::Pulled);
        Ok(Outcome { damaged_image: damaged.map(|image| image.reference.to_string()), ..outcome })
    }

    /// A problem with the image must not prevent the backup of the data.
    async fn lay_out_intact(&self, image: Option<Arc<Image>>) -> Option<ImageLayout> {
        let image = image?;
        let laying_out = async {
            let pinned = self.images.pin_image(image).await?;
            self.images.lay_out(vec![pinned]).await
        };
        let layout =
            laying_out.await.inspect_err(|error| tracing::warn!(%error, "cannot read an image"));
        layout.ok().filter(|layout| layout.left_out.is_empty())
    }
}

/// A command whose output is backed up.
pub(super) struct Dump {
    /// What messages call the output.
    pub noun: &'static str,
    /// The name by which users know the pod.
    pub owner: String,
    pub container: ContainerKey,
    pub argv: Vec<String>,
    /// The command that reads the output during a restore.
    pub load: Vec<String>,
    pub timeout: Duration,
}

impl Dump {
    /// The dump of a pod, if the manager means it.
    fn of(pod: &Pod, source: &DumpSource) -> Option<Self> {
        let options = DumpOptions::of(pod).ok()??;
        let container =
            ContainerKey { pod: pod.metadata.uid.clone()?, container: options.container.clone() };
        let is_meant =
            pod.metadata.name.as_ref() == Some(&source.pod) && options.volume == source.volume;
        let [argv, load] = commands(&options);
        let timeout = options.timeout;
        is_meant.then(|| Self {
            noun: "dump",
            owner: owner_of(pod),
            container,
            argv,
            load,
            timeout,
        })
    }

    /// Saves the output of the command. There is no snapshot unless the command succeeds.
    async fn save(
        &self,
        mut session: ExecSession,
        client: &Client,
        backup: &Backup,
        end_wait: Duration,
    ) -> Result<Outcome, JobError> {
        let output = session.stdout.take().ok_or_else(|| self.failure("has no output"))?;
        // The stream ends only when `gate` is dropped. Otherwise a dump that dies would look whole.
        let (gate, end) = tokio::io::duplex(1);
        let mut gate = Some(gate);
        let mut stream = BufReader::new(output.chain(end));

        let saving = async {
            if stream.fill_buf().await.is_ok_and(<[u8]>::is_empty) {
                return Err(self.failure("is empty; its command must write to standard output"));
            }
            let saved = client.backup_stream(backup, &mut stream).await?;
            let image_bytes = saved.source_bytes.get(1).copied().unwrap_or(0);
            let bytes = saved.snapshot.bytes.saturating_sub(image_bytes);
            Ok(Outcome { bytes, volume_bytes: vec![bytes], ..saved.into() })
        };
        let failing = async {
            if let Err(Failed { ending, what }) = finish_within(session, self.timeout).await {
                let kind = match ending {
                    Ending::Exited(REFUSED) | Ending::TimedOut => FailureKind::Pause,
                    _ => FailureKind::Hook,
                };
                return JobError { kind, ..self.failure(&what) };
            }
            drop(gate.take());
            tokio::time::sleep(end_wait).await;
            self.failure("has exited, but its output was not fully uploaded to the backup target")
        };
        tokio::select! {
            outcome = saving => outcome,
            error = failing => Err(error),
        }
    }

    fn failure(&self, what: &str) -> JobError {
        JobError::new(FailureKind::Hook, format!("the {} of {} {what}", self.noun, self.owner))
    }
}

/// The commands that make a dump, and that load it.
fn commands(options: &DumpOptions) -> [Vec<String>; 2] {
    match &options.method {
        DumpMethod::Commands { dump, load } => [argv(dump), argv(load)],
        DumpMethod::Preset(preset) => {
            [dump_command(preset, &options.mount_path), load_command(preset, &options.mount_path)]
        }
    }
}
