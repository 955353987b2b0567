//! Starts a verification container from a recipe, which may come from a backup that another node
//! has written.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use pontoon_container::{
    ContainerSpec, LogConfig, Mount, MountKind, ResourceLimits, Rootfs, SandboxSpec,
};
use pontoon_image::{ImageReference, Keychain, RegistryCredentials};
use pontoon_mounts::fill::{fill, find_new};
use pontoon_mounts::{SubPath, bind_sub_paths};
use pontoon_tree::{ExtractOptions, unpack_into_container};
use pontoon_units::format_size;

use super::container::{LOG, VerificationContainer};
use super::directory::{AsideDirectory, blocking, new_name};
use super::recipe::{ADDRESS, ARCHIVE_TOP, CONTAINER, Content, Recipe, archive_name};
use crate::agent::Agent;
use crate::images::{ImageManager, ImageUser, PullPolicy};
use crate::mount_points;
use crate::pod::sysctls::sysctls;

/// The memory that a verification container leaves to the node, which would otherwise evict pods,
/// and the least with which it starts.
const MEMORY_KEPT: u64 = 160 << 20;
const MEMORY_MIN: u64 = 64 << 20;
/// A sixteenth of the weight of a pod that has requested one CPU.
const BACKGROUND_SHARES: u64 = 64;
/// One CPU.
const BACKGROUND_QUOTA_US: u64 = 100_000;
const LOG_BYTES_MAX: u64 = 256 << 10;
/// The images of databases run the scripts in here on an empty volume. What these create would
/// collide with a dump, or pass for restored data.
const FIRST_START_SCRIPTS: &str = "/docker-entrypoint-initdb.d";
/// No route leads to this name server, so each lookup fails at once, and the kernel counts it.
const RESOLV_CONF: &str = "nameserver 192.0.2.1\noptions timeout:1 attempts:1\n";

/// What a verification container gets besides its recipe.
#[derive(Clone, Debug)]
pub struct VerificationOptions {
    /// The directory with the recipe's files.
    pub files: PathBuf,
    /// The directories in the place of the original's volumes.
    pub volumes: Vec<PathBuf>,
    /// Whether it yields the CPU to the applications.
    pub is_background: bool,
}

/// The mounts of a verification container.
#[derive(Default)]
struct VerificationMounts {
    mounts: Vec<Mount>,
    sub_paths: Vec<SubPath>,
    filled: Vec<(PathBuf, String)>,
}

impl Agent {
    /// The memory that a verification container may use.
    ///
    /// # Errors
    /// When that is less than `needed`.
    pub fn memory_for_verification(&self, needed: u64) -> io::Result<u64> {
        let spare = self.facts().memory_available_bytes.saturating_sub(MEMORY_KEPT);
        let needed = needed.max(MEMORY_MIN);
        if spare >= needed {
            return Ok(spare);
        }

        let (needed, spare) = (format_size(needed), format_size(spare));
        let why = format!("a second container needs {needed} of memory, and {spare} are spare");
        Err(io::Error::new(io::ErrorKind::OutOfMemory, why))
    }

    /// Whether the disk is far from the point at which the node would free inodes.
    #[must_use]
    pub fn has_inodes_for_verification(&self) -> bool {
        let facts = self.facts();
        facts.free_inodes >= 2 * pontoon_image::headroom::inodes(facts.inodes)
    }

    /// # Errors
    /// When the image or memory is lacking, or the program cannot be started.
    pub async fn start_verification_container(
        &self,
        recipe: &Recipe,
        options: &VerificationOptions,
    ) -> io::Result<VerificationContainer> {
        let (config, memory) = (self.config(), self.memory_for_verification(0)?);
        let layers = self.layers_for(recipe).await?;
        let directory = AsideDirectory::create(self)?;
        let path = Some(directory.path().join(LOG));
        let inputs = (recipe.clone(), options.clone(), directory.path().to_owned());
        let VerificationMounts { mounts, sub_paths, filled } =
            blocking(move || prepare_mounts(&inputs.0, &inputs.1, &inputs.2)).await?;

        let sandbox = SandboxSpec {
            id: new_name(),
            hostname: recipe.program.hostname.clone(),
            sysctls: sysctls(&Pod::default(), false),
            cgroup: ResourceLimits {
                cpu_shares: options.is_background.then_some(BACKGROUND_SHARES),
                cpu_quota_us: options.is_background.then_some(BACKGROUND_QUOTA_US),
                pids: config.pod_pids_limit,
                ..ResourceLimits::default()
            },
            ..SandboxSpec::default()
        };
        let container =
            VerificationContainer::create(self, sandbox, recipe, &layers, directory).await?;

        let layers = match recipe.program.is_docker {
            true => mount_points::add_below_docker(&config.data_dir, layers),
            false => mount_points::add_below(&config.data_dir, &mounts, layers),
        };
        let spec = ContainerSpec {
            rootfs: Rootfs { layers },
            mounts,
            apparmor: config.apparmor,
            log: LogConfig { path, max_bytes: LOG_BYTES_MAX, max_files: 2 },
            ..recipe.program.clone().into_spec(memory)
        };
        bind_sub_paths(container.sandbox.pid(), sub_paths).await?;
        let new_volumes = find_new(filled).await?;
        container.sandbox.create(spec).await.map_err(io::Error::other)?;
        fill(new_volumes, container.sandbox.rootfs_path(CONTAINER)).await?;
        container.sandbox.start(CONTAINER).await.map_err(io::Error::other)?;
        Ok(container)
    }

    /// The very image if it can be had, and else the one that has its name now.
    async fn layers_for(&self, recipe: &Recipe) -> io::Result<Vec<PathBuf>> {
        if !recipe.layers.is_empty() {
            return Ok(recipe.layers.clone());
        }
        let images = self.node_images();
        let pinned: ImageReference = recipe.image_id.parse().map_err(io::Error::other)?;
        if let Some(image) = self.image_of_recipe(recipe) {
            return Ok(image.layers.clone());
        }

        let (mut keychain, full) = (Keychain::default(), images.store.fully_qualified(&pinned));
        for (username, password) in recipe.logins.clone() {
            let login = RegistryCredentials { username, password };
            keychain.add(full.registry().unwrap_or_default(), login);
        }
        let user = ImageUser { keychain, ..ImageUser::default() };
        let (name, policy) = (&recipe.image, PullPolicy::IfNotPresent);
        let is_loaded = name.parse().is_ok_and(|name| images.source.loaded_digest(&name).is_some());
        if !is_loaded && let Ok(found) = images.ensure(&recipe.image_id, policy, &user).await {
            return Ok(found.image.layers);
        }

        let found = images.ensure(name, policy, &user).await.map_err(|error| {
            io::Error::other(format!("{error}; pull or load the image {name}, and try again"))
        })?;
        Ok(found.image.layers)
    }
}

/// Creates what a verification container mounts in its directory. Blocking.
fn prepare_mounts(
    recipe: &Recipe,
    options: &VerificationOptions,
    own: &Path,
) -> io::Result<VerificationMounts> {
    let mut all = VerificationMounts::default();
    for (position, mount) in recipe.mounts.iter().enumerate() {
        if Path::new(&mount.target).starts_with(FIRST_START_SCRIPTS) {
            continue;
        }
        let place = own.join(position.to_string());
        let source = match &mount.content {
            Content::Volume { index, path, filled } => {
                let volume = options.volumes.get(*index).ok_or_else(invalid)?;
                all.filled.extend(filled.then(|| (volume.clone(), mount.target.clone())));
                all.sub_paths.push(SubPath::new(volume, path, &place).ok_or_else(invalid)?);
                place
            }
            Content::Copy => unpack(&options.files.join(archive_name(position)), &place)?,
            Content::Empty => {
                fs::create_dir(&place)?;
                fs::set_permissions(&place, Permissions::from_mode(0o777))?;
                place
            }
        };
        let (target, kind) = (mount.target.clone(), MountKind::Bind { source });
        all.mounts.push(Mount { target, kind, read_only: mount.read_only });
    }

    let hostname = &recipe.program.hostname;
    let hosts = format!("127.0.0.1\tlocalhost\n{ADDRESS}\t{hostname}\n");
    for (name, text) in [("hosts", &*hosts), ("hostname", hostname), ("resolv.conf", RESOLV_CONF)] {
        let (source, target) = (own.join(name), format!("/etc/{name}"));
        fs::write(&source, text)?;
        fs::set_permissions(&source, Permissions::from_mode(0o644))?;
        all.mounts.retain(|mount| mount.target != target);
        all.mounts.push(Mount { target, kind: MountKind::Bind { source }, read_only: false });
    }

    let kind = MountKind::Tmpfs { size_bytes: Some(1 << 20), mode: 0o755 };
    all.mounts.push(Mount { target: FIRST_START_SCRIPTS.to_owned(), kind, read_only: false });
    Ok(all)
}

/// Returns the path of the archive's top entry. Neither may be a link to the host's files.
fn unpack(archive: &Path, place: &Path) -> io::Result<PathBuf> {
    if !fs::symlink_metadata(archive)?.is_file() {
        return Err(invalid());
    }
    fs::create_dir(place)?;
    let options = ExtractOptions { skips_devices: true, ..ExtractOptions::default() };
    unpack_into_container(File::open(archive)?, File::open(place)?.as_fd(), "/", options)?;

    let top = place.join(ARCHIVE_TOP);
    if top.is_symlink() { Err(invalid()) } else { Ok(top) }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the description of the container is invalid")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aside::recipe::RecipeMount;

    #[test]
    fn a_recipe_cannot_lead_out_of_the_containers_directories() {
        let files = tempfile::tempdir().unwrap();
        let mut archive =
            tar::Builder::new(File::create(files.path().join("mount-0.tar")).unwrap());
        std::os::unix::fs::symlink(files.path(), files.path().join("link")).unwrap();
        archive.follow_symlinks(false);
        archive.append_path_with_name(files.path().join("link"), ARCHIVE_TOP).unwrap();
        archive.finish().unwrap();

        let refusal = |content| {
            let (own, files) = (tempfile::tempdir().unwrap(), files.path().to_owned());
            let mounts =
                vec![RecipeMount { target: "/data".to_owned(), read_only: false, content }];
            let options =
                VerificationOptions { volumes: vec![files.clone()], files, is_background: false };
            let recipe = Recipe { mounts, ..Recipe::default() };
            prepare_mounts(&recipe, &options, own.path()).err().map(|error| error.to_string())
        };
        let volume =
            |index, path: &str| Content::Volume { index, path: path.into(), filled: false };

        assert_eq!(refusal(volume(0, "rows")), None);
        for content in [volume(0, "../rows"), volume(1, ""), Content::Copy] {
            assert_eq!(refusal(content), Some(invalid().to_string()));
        }
    }
}
