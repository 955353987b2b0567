//! Rebuilds a volume from a dump: a verification container starts on an empty directory, loads the
//! dump, and stops. The backup has the container's recipe and image, because both may be long gone.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pontoon_agent::ContainerKey;
use pontoon_agent::aside::{AsideDirectory, Recipe, VerificationContainer, VerificationOptions};
use pontoon_data_wire::backup_layout::{IMAGES_PATH, dump_path, recipe_path};
use pontoon_data_wire::requests::ClaimName;
use pontoon_data_wire::volume_files::VolumeFiles;
use pontoon_database_engines::scripts::current_load_command;
use pontoon_database_engines::verification::TableQuery;
use pontoon_image::{Image, UnnamedImage};
use pontoon_local_databases::{Contents, hook_command};
use pontoon_mounts::disk_usage::disk_usage;
use pontoon_restic::{Client, Reason, Restore};
use serde::{Deserialize, Serialize};
use tokio::io::sink;
use tokio::time::timeout;

use super::project::ProjectTop;
use super::trial::Trial;
use crate::local::LocalVolumes;

/// The file with a [`DumpRecipe`], beside the files of its container.
const RECIPE_FILE: &str = "recipe.json";
/// How many times as large as its dump a database is expected to be.
const GROWTH: u64 = 3;
/// How long a server may take to start, to load a dump, and to stop.
const START_TIMEOUT: Duration = Duration::from_secs(10 * 60);
pub(super) const LOAD_TIMEOUT: Duration = Duration::from_secs(48 * 60 * 60);
const STOP_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// How a dump or a base backup becomes a volume again. Backups hold this, so fields can only be
/// added.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DumpRecipe {
    pub container: Recipe,
    /// Reads the dump on its standard input.
    load: Vec<String>,
    /// The size of the volume, and the owner and mode of its root.
    bytes: u64,
    uid: u32,
    gid: u32,
    mode: u32,
    /// In a project volume, what the container mounts. It counts as the root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    top: Option<ProjectTop>,
}

impl DumpRecipe {
    /// Gives a rebuilt project volume its record of uploads. Blocking.
    pub(super) fn restore_record(&self, tree: &Path, files: &Path) -> io::Result<()> {
        self.top.as_ref().map_or(Ok(()), |top| top.restore_record(tree, files))
    }
}

/// A volume to rebuild.
pub(crate) struct Rebuild<'a> {
    pub client: &'a Client,
    pub snapshot: &'a str,
    /// The claim in the snapshot.
    pub saved: &'a ClaimName,
    /// An empty directory. After a failure, it holds a part of the data.
    pub tree: &'a Path,
    /// A test needs as much memory as the original, and erases no deleted volume for room.
    pub is_test: bool,
    pub is_background: bool,
}

impl Rebuild<'_> {
    pub(super) async fn read_recipe(&self) -> io::Result<DumpRecipe> {
        let path = format!("{}/{RECIPE_FILE}", recipe_path(self.saved));
        let text = self.quiet_client().read(self.snapshot, &path).await;
        Ok(serde_json::from_slice(&text.map_err(io::Error::other)?)?)
    }

    /// Reports no progress, which would be taken for that of the data.
    fn quiet_client(&self) -> Client {
        self.client.clone().on_progress(|_| {})
    }
}

impl LocalVolumes {
    /// Writes to an empty directory all that it takes to load a running container's dump of a
    /// volume, with the command `load`. Returns the container's image, unless the node removed it.
    ///
    /// # Errors
    /// When the container does not run, or does not mount the volume.
    pub async fn write_recipe(
        self: &Arc<Self>,
        container: &ContainerKey,
        claim: &ClaimName,
        files: &VolumeFiles,
        load: Vec<String>,
        directory: &Path,
    ) -> io::Result<Option<Arc<Image>>> {
        let unmounted = || io::Error::other(format!("the container does not mount {claim}"));
        let (this, wanted) = (Arc::clone(self), (claim.clone(), files.clone()));
        let paths = blocking(move || this.paths_of(&wanted.0, &wanted.1)).await?;
        let volume = paths.into_iter().next().ok_or_else(unmounted)?;
        let container =
            self.agent.recipe_of(container, vec![volume.clone()], directory.to_owned()).await?;
        if container.volumes().is_empty() {
            return Err(unmounted());
        }

        let image = self.agent.image_of_recipe(&container);
        let directory = directory.to_owned();
        blocking(move || {
            let subpath = container.shortest_subpath();
            let top = ProjectTop::save(&volume, subpath, &directory)?;
            let root = fs::metadata(volume.join(subpath))?;
            let bytes = disk_usage(&volume);
            let (uid, gid, mode) = (root.uid(), root.gid(), root.mode() & 0o7777);
            let recipe = DumpRecipe { container, load, bytes, uid, gid, mode, top };
            fs::write(directory.join(RECIPE_FILE), serde_json::to_vec_pretty(&recipe)?)?;
            Ok(image)
        })
        .await
    }

    /// An error of the kind `InvalidData` is the fault of the backup.
    pub(crate) async fn rebuild(self: &Arc<Self>, job: &Rebuild<'_>) -> io::Result<()> {
        let Rebuild { tree, is_test, .. } = *job;
        let mut recipe = job.read_recipe().await?;
        self.check_means(job, &recipe).await?;

        let directory = AsideDirectory::create(&self.agent)?;
        // The kernel reports later errors of the disk to this descriptor.
        let disk = File::open(tree)?;
        let (options, _image) = Box::pin(self.prepare(job, &mut recipe, directory.path())).await?;

        self.run_server(&recipe, &options, Some(job)).await?;
        let path = tree.to_owned();
        let contents = blocking(move || Contents::of(&path)).await?;
        let is_database = TableQuery::of(&recipe.container.processes).is_some();
        if !contents.has_files || (is_database && contents.marks.is_empty()) {
            return Err(unusable(&recipe, "has loaded the dump, but not into this volume"));
        }
        // The server must not depend on what it has written elsewhere, which is gone.
        self.run_server(&recipe, &options, None).await?;
        let volume = tree.to_owned();
        blocking(move || recipe.restore_record(&volume, &options.files)).await?;

        directory.remove().await;
        blocking(move || if is_test { Ok(()) } else { Ok(rustix::fs::syncfs(disk)?) }).await
    }

    /// Downloads the recipe's files to `directory`, and gives the empty volume its owner and mode.
    /// Keep the image while containers run on it.
    pub(super) async fn prepare(
        self: &Arc<Self>,
        job: &Rebuild<'_>,
        recipe: &mut DumpRecipe,
        directory: &Path,
    ) -> io::Result<(VerificationOptions, Option<UnnamedImage>)> {
        let Rebuild { snapshot, saved, tree, is_background, .. } = *job;
        let files = directory.join("recipe");
        let restore = Restore {
            snapshot: snapshot.to_owned(),
            path: recipe_path(saved),
            destination: files.clone(),
        };
        job.quiet_client().without_sync().restore(&restore).await.map_err(io::Error::other)?;
        let image = Box::pin(self.restore_image(job, &mut recipe.container)).await?;

        let root = &recipe.top.as_ref().map_or(Ok(tree.to_owned()), |top| top.create(tree))?;
        chown(root, Some(recipe.uid), Some(recipe.gid))?;
        fs::set_permissions(root, Permissions::from_mode(recipe.mode))?;
        Ok((VerificationOptions { files, volumes: vec![tree.to_owned()], is_background }, image))
    }

    /// Makes the recipe use the image in the backup, if that is needed. A test always does so.
    async fn restore_image(
        self: &Arc<Self>,
        job: &Rebuild<'_>,
        recipe: &mut Recipe,
    ) -> io::Result<Option<UnnamedImage>> {
        if !job.is_test && self.agent.image_of_recipe(recipe).is_some() {
            return Ok(None);
        }
        let directory = AsideDirectory::create(&self.agent)?;
        let restore = Restore {
            snapshot: job.snapshot.to_owned(),
            path: IMAGES_PATH.to_owned(),
            destination: directory.path().join("image"),
        };
        tracing::info!(image = recipe.image, "restoring the image of a database dump");
        let client = job.quiet_client();
        let mut download =
            client.clone().room(self.directories.free_bytes()?).restore(&restore).await;
        if let Err(pontoon_restic::Error { reason: Reason::NoRoom { needed }, .. }) = download {
            self.require_space(job, needed).await?;
            download = client.restore(&restore).await;
        }
        let result = match download {
            Ok(_) => self.agent.use_image_in(&restore.destination, recipe).await.map(Some),
            // Versions up to 0.5.0 saved no image.
            Err(error) if error.reason == Reason::NotFound => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        };
        directory.remove().await;

        match result {
            Err(error) if !job.is_test && is_damage(&error) => {
                tracing::warn!(%error, "the dump's image is damaged; looking for another copy");
                Ok(None)
            }
            result => result,
        }
    }

    /// Fails if memory or room is lacking.
    async fn check_means(
        self: &Arc<Self>,
        job: &Rebuild<'_>,
        recipe: &DumpRecipe,
    ) -> io::Result<()> {
        self.agent.memory_for_verification(if job.is_test {
            recipe.container.memory_bytes
        } else {
            0
        })?;

        // The volume may have been full of logs and dead rows.
        let listed = job.client.files(job.snapshot, &dump_path(job.saved)).await;
        let dump = listed.map_err(io::Error::other)?.files.first().and_then(|file| file.bytes);
        let bytes = recipe.bytes.min(dump.unwrap_or(u64::MAX).saturating_mul(GROWTH));
        self.require_space(job, bytes).await
    }

    pub(super) async fn require_space(
        self: &Arc<Self>,
        job: &Rebuild<'_>,
        bytes: u64,
    ) -> io::Result<()> {
        let (this, is_test) = (Arc::clone(self), job.is_test);
        blocking(move || if is_test { this.check_space(bytes) } else { this.make_room(bytes) })
            .await
    }

    /// Starts a verification container, lets it load a dump if there is one, and stops it.
    async fn run_server(
        &self,
        recipe: &DumpRecipe,
        options: &VerificationOptions,
        dump: Option<&Rebuild<'_>>,
    ) -> io::Result<()> {
        let container = self.agent.start_verification_container(&recipe.container, options).await?;
        let running = async {
            Trial::new(&container, &recipe.container, START_TIMEOUT).until_started().await?;
            if let Some(dump) = dump {
                load(&container, recipe, dump)
                    .await
                    .map_err(|why| format!("cannot load it: {why}"))?;
            }
            let stopped = timeout(STOP_TIMEOUT, container.stop()).await;
            let stopped = stopped.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            stopped.map_err(|error| format!("did not stop cleanly: {error}"))
        };

        let result = match running.await {
            Ok(()) => Ok(()),
            Err(_) if container.has_lacked_memory().await => {
                Err(io::Error::other("the container that loads the dump ran out of memory"))
            }
            Err(setback) => {
                // The cause may lie with the node, or with the target.
                container.exit().await?;
                if let Some(Rebuild { client, snapshot, saved, is_test: true, .. }) = dump {
                    let read = client.dump(snapshot, &dump_path(saved), &mut sink()).await;
                    read.map_err(io::Error::other)?;
                }
                Err(unusable(recipe, &setback))
            }
        };
        result.and(container.remove().await)
    }
}

async fn load(
    container: &VerificationContainer,
    recipe: &DumpRecipe,
    job: &Rebuild<'_>,
) -> Result<(), String> {
    let session = container
        .exec(current_load_command(&recipe.load), true)
        .await
        .map_err(|error| error.to_string())?;
    let path = dump_path(job.saved);
    let loading = hook_command::load(session, job.client, job.snapshot, &path);
    timeout(LOAD_TIMEOUT, loading).await.map_err(|_| "timed out after two days")?
}

fn is_damage(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<pontoon_restic::Error>());
    error.kind() == io::ErrorKind::InvalidData
        || cause.is_some_and(|cause| cause.reason == Reason::Damaged)
}

fn unusable(recipe: &DumpRecipe, setback: &str) -> io::Error {
    let image = &recipe.container.image;
    let why = format!("the volume cannot be rebuilt from its dump: {image} {setback}");
    io::Error::new(io::ErrorKind::InvalidData, why)
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    pontoon_blocking::spawn(work).await.map_err(io::Error::other)?
}
