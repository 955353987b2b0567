//! Prepares what a `RUN` mounts: files of contexts and stages, caches, secrets and its script.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pontoon_docker_types::id;
use pontoon_docker_types::spec::TaskMount;
use pontoon_dockerfile::{
    CacheMount, CacheSharing, CopyFiles, FileAccess, Mount, MountKind, Run, SCRIPT_PATH,
    SecretMount, Source,
};
use pontoon_files::id_map::check_ids;
use pontoon_image::{CacheKind, Digest};
use pontoon_tree::path_of;
use rustix::fs::{CWD, OFlags, RenameFlags, renameat_with};
use rustix::io::Errno;
use serde_json::json;

use super::{Command, bind};
use crate::build::Build;
use crate::copy::Copier;
use crate::error::{BuildError, BuildResult, blocking};
use crate::files::{Files, Temporary};
use crate::request::SECRET_BYTES_MAX;
use crate::select::{self, Selection};

/// The name of a copy in its temporary directory.
const COPY: &str = "files";

impl Build<'_> {
    pub(super) async fn prepare(&self, run: &Run) -> BuildResult<Command> {
        let Run { command: arguments, env, directory, user, network, .. } = run.clone();
        let mut command =
            Command { arguments, env, directory, user, network, ..Command::default() };
        if let Some(script) = &run.script {
            let directory = Temporary::new(&self.builder.0.store)?;
            let path = directory.path().join(COPY);
            fs::write(&path, script)?;
            set_access(&path, FileAccess { uid: 0, gid: 0, mode: 0o755 })?;
            command.mounts.push(bind(&path, SCRIPT_PATH, true));
            command.borrowed.push(Box::new(directory));
        }

        let mut locked = BTreeSet::new();
        for mount in &run.mounts {
            match &mount.kind {
                MountKind::Bind { from, path } => {
                    self.add_bind(&mut command, mount, self.files(from), path).await?
                }
                MountKind::Cache(cache) => {
                    let key = self.add_cache(&mut command, mount, cache).await?;
                    locked.extend((cache.sharing == CacheSharing::Locked).then_some(key));
                }
                MountKind::Secret(secret) => self.add_secret(&mut command, mount, secret).await?,
                MountKind::Tmpfs { size } => {
                    let mut tmpfs = TaskMount {
                        r#type: "tmpfs".to_owned(),
                        ..bind(Path::new(""), &mount.target, mount.is_read_only)
                    };
                    tmpfs.tmpfs_options.size_bytes = size.unwrap_or(0);
                    tmpfs.tmpfs_options.options = vec![vec!["exec".to_owned()]];
                    command.mounts.push(tmpfs);
                }
            }
        }

        // In the order of their keys, so that two steps cannot wait for each other.
        for key in locked {
            command.borrowed.push(Box::new(self.builder.0.store.build_cache().lock(&key).await));
        }
        Ok(command)
    }

    /// Mounts the files of a context themselves if they are only read, and otherwise a copy.
    async fn add_bind(
        &self,
        command: &mut Command,
        mount: &Mount,
        files: Files,
        path: &str,
    ) -> BuildResult<()> {
        let own = match &files {
            Files::Context(context) if mount.is_read_only => {
                let root = File::open(context.path())?;
                let handle = select::open(root.as_fd(), path.as_bytes(), OFlags::empty());
                Some(fs::read_link(path_of(&handle.map_err(|error| files.explain(error))?))?)
            }
            _ => None,
        };

        // The engine takes text. Any other path would become that of another file, or of a symlink.
        let source = match own.filter(|source| source.to_str().is_some()) {
            Some(source) => {
                command.borrowed.push(Box::new(files));
                source
            }
            None => {
                let copy = self.duplicate(files, path).await?;
                let source = copy.path().join(COPY);
                command.writable.extend((!mount.is_read_only).then(|| source.clone()));
                command.borrowed.push(Box::new(copy));
                source
            }
        };
        command.mounts.push(bind(&source, &mount.target, mount.is_read_only));
        Ok(())
    }

    /// Copies what a path leads to into a temporary directory, as [`COPY`].
    async fn duplicate(&self, files: Files, path: &str) -> BuildResult<Temporary> {
        let (store, disk, path) =
            (self.builder.0.store.clone(), Arc::clone(&self.disk), path.to_owned());
        blocking(move || {
            let directory = Temporary::new(&store)?;
            let (root, copy) = (
                File::open(directory.path())?,
                CopyFiles { destination: format!("/{COPY}"), ..CopyFiles::default() },
            );
            let mut copier = Copier::new(root.as_fd(), &copy, disk.tally())?;

            files.with_root(&store, |from| {
                copier.duplicate(from, &path).map_err(|error| files.explain(error))
            })?;
            copier.finish()?;
            Ok(directory)
        })
        .await
    }

    /// Returns the key of the cache's directory.
    async fn add_cache(
        &self,
        command: &mut Command,
        mount: &Mount,
        wanted: &CacheMount,
    ) -> BuildResult<Digest> {
        let CacheMount { id, sharing, access, from, path } = wanted.clone();
        let seed = match from {
            Source::Scratch => None,
            _ => Some(self.digest(self.files(&from), Selection::of_path(&path)).await?),
        };
        let namespace = self.request.options.arguments.get("BUILDKIT_CACHE_MOUNT_NS");
        let key = json!(["mount", self.request.scope, namespace, id, access, seed]);
        let (key, description) =
            (Digest::of(key.to_string().as_bytes()), format!("cache mount {id}"));

        let cache = self.builder.0.store.build_cache();
        let directory = blocking(move || match sharing {
            CacheSharing::Private => {
                Ok(cache.own_directory(key, CacheKind::Mount, &description)?)
            }
            _ => Ok(cache.shared_directory(key, CacheKind::Mount, &description)?),
        })
        .await?;

        if !directory.path().exists() {
            let first =
                self.duplicate(self.files(&from), if seed.is_some() { &path } else { "" }).await?;
            if seed.is_none() {
                set_access(&first.path().join(COPY), access)?;
            }
            match renameat_with(
                CWD,
                first.path().join(COPY),
                CWD,
                directory.path(),
                RenameFlags::NOREPLACE,
            ) {
                // Another build was faster.
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(io::Error::from(error).into()),
            }
        }

        self.mounted_caches.lock().push(directory.key);
        command.mounts.push(bind(directory.path(), &mount.target, mount.is_read_only));
        command.writable.push(directory.path().to_owned());
        command.borrowed.push(Box::new(directory));
        Ok(key)
    }

    async fn add_secret(
        &self,
        command: &mut Command,
        mount: &Mount,
        secret: &SecretMount,
    ) -> BuildResult<()> {
        let refuse = |why: &str| Err(BuildError::new(format!("the secret {} {why}", secret.id)));
        let value = match self.client.secret(&secret.id).await? {
            Some(value) if value.len() > SECRET_BYTES_MAX => return refuse("is larger than 1 MiB"),
            Some(value) => value,
            None if secret.is_required => {
                return refuse(&format!("is required; add --secret id={},src=FILE", secret.id));
            }
            None => return Ok(()),
        };

        if let Some(variable) = &secret.variable {
            if !str::from_utf8(&value).is_ok_and(|text| !text.contains('\0')) {
                return refuse("is not text, which a variable must be");
            }
            let access = FileAccess { uid: 0, gid: 0, mode: 0o400 };
            let file = SecretFile::write(&self.builder.0.limits.secrets_dir, &value, access)?;
            command.secret_variables.push((variable.clone(), file.0.clone()));
            command.borrowed.push(Box::new(file));
        }
        if !mount.target.is_empty() {
            let file =
                SecretFile::write(&self.builder.0.limits.secrets_dir, &value, secret.access)?;
            command.mounts.push(bind(&file.0, &mount.target, true));
            command.borrowed.push(Box::new(file));
        }
        command.secrets.push(value);
        Ok(())
    }
}

fn set_access(path: &Path, access: FileAccess) -> io::Result<()> {
    check_ids(Some(access.uid), Some(access.gid))?;
    chown(path, Some(access.uid), Some(access.gid))?;
    fs::set_permissions(path, Permissions::from_mode(access.mode))
}

/// A secret in a private directory, which is removed when this is dropped.
struct SecretFile(PathBuf);

impl SecretFile {
    fn write(directory: &Path, value: &[u8], access: FileAccess) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let file = Self(directory.join(id::random()));

        fs::write(&file.0, value)?;
        set_access(&file.0, access).map(|()| file)
    }
}

impl Drop for SecretFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            tracing::warn!(%error, "cannot remove the secret of a build");
        }
    }
}
