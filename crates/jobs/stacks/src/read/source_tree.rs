//! Where the files of a project are.

pub(crate) mod client;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use pontoon_compose::{DetailedListing, LocalFiles, ProjectFiles, ProjectOptions, VariableLookups};
use pontoon_model::docker::CopiedEntries;
use pontoon_uploads::Manifest;
use tokio::sync::mpsc;

use self::client::ClientTree;
use crate::shared::blocking::off_runtime;

/// More than a builder accepts, so that its error names the limit.
const DOCKERFILE_BYTES_MAX: u64 = 7 << 20;
/// A load stops at each required file or variable that it lacks.
const ATTEMPTS_MAX: usize = 1_000;

/// Where the paths of a project lead.
#[derive(Clone)]
pub enum SourceTree {
    /// To the files in this directory, whose path has no symlink, and never out of it. Nothing
    /// changes them meanwhile.
    Confined(PathBuf),
    /// To the files of a client. They can be read only in [`Self::load`].
    Client(Arc<ClientTree>),
}

impl SourceTree {
    /// Runs a pure function of the files. For a client's files, it runs again until the client has
    /// sent all that it reads, and its options have the variables of the client's shell.
    ///
    /// # Errors
    /// That of the function, or why the client has not answered.
    pub async fn load<T: Send + 'static>(
        &self,
        options: &ProjectOptions,
        work: impl Fn(&ProjectOptions, &Self) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<T, String> {
        let work = Arc::new(work);
        let attempt = |options: ProjectOptions| {
            let (work, tree) = (Arc::clone(&work), self.clone());
            off_runtime(move || work(&options, &tree))
        };
        let Self::Client(client) = self else { return attempt(options.clone()).await };

        for _ in 0..ATTEMPTS_MAX {
            let environment = client.environment();
            let result = attempt(ProjectOptions { environment, ..options.clone() }).await;
            if client.is_complete() {
                return result;
            }

            // A slow client must not keep a loaded project in memory.
            drop(result);
            client.fetch_missing().await?;
        }
        Err(format!(
            "loading the project took more than {ATTEMPTS_MAX} rounds of fetching files and \
             variables; split it into smaller projects"
        ))
    }

    /// The place of a path on this computer.
    fn locate(&self, path: &Path) -> io::Result<PathBuf> {
        let Self::Confined(root) = self else { return Err(ErrorKind::Unsupported.into()) };
        let parts = path.components().filter(|part| *part != Component::RootDir);
        let place = std::fs::canonicalize(root.join(PathBuf::from_iter(parts)))?;
        // The same error as for a missing file, which tells nothing about this machine.
        place.starts_with(root).then_some(place).ok_or_else(|| io::Error::from_raw_os_error(2))
    }

    /// A path for messages. Users name those of a repository without a leading slash.
    pub(crate) fn shown<'p>(&self, path: &'p Path) -> std::path::Display<'p> {
        match self {
            Self::Client(_) => path.display(),
            Self::Confined(_) => path.strip_prefix("/").unwrap_or(path).display(),
        }
    }

    pub(crate) fn read_text(&self, path: &Path) -> io::Result<String> {
        if let Self::Client(client) = self {
            return client.read_text(path);
        }

        let mut bytes = Vec::new();
        std::fs::File::open(self.locate(path)?)?
            .take(DOCKERFILE_BYTES_MAX)
            .read_to_end(&mut bytes)?;
        pontoon_text::decode_commented(&bytes).map_err(io::Error::other)
    }

    /// The manifest of a path that becomes a volume.
    pub(crate) async fn manifest(&self, path: &Path, skipped: Vec<String>) -> io::Result<Manifest> {
        if let Self::Client(tree) = self {
            return tree.client.scan(path, skipped).await;
        }
        let root = self.locate(path)?;
        let scan =
            move || pontoon_uploads::scan(&root, &|path| skipped.iter().any(|it| it == path));
        let mut manifest = pontoon_blocking::spawn(scan).await??;
        // Git keeps neither owners nor more than two modes.
        for entry in manifest.0.values_mut() {
            entry.owner = None;
            entry.mode = git_mode(entry.mode);
        }
        Ok(manifest)
    }

    /// The digest of a client's manifest, if the client can compute it. [`Self::manifest`] reports
    /// the errors.
    pub(crate) async fn digest(&self, path: &Path, skipped: Vec<String>) -> Option<String> {
        let Self::Client(tree) = self else { return None };
        tree.client.digest(path, skipped).await.ok()
    }

    /// Passes on the contents of these files of the last manifest, given their paths and sizes.
    /// Fails with [`ErrorKind::BrokenPipe`] if `chunks` is closed.
    pub(crate) async fn upload(
        &self,
        path: &Path,
        files: BTreeMap<String, u64>,
        chunks: mpsc::Sender<Bytes>,
    ) -> io::Result<()> {
        if let Self::Client(tree) = self {
            return tree.client.upload(&files, chunks).await;
        }
        let root = self.locate(path)?;
        pontoon_blocking::spawn(move || {
            pontoon_uploads::write_files(&root, &files, &mut ChunkWriter(chunks))
        })
        .await?
    }

    /// The directory of a build's context, whose `.dockerignore` the builder's client reads itself.
    pub(crate) fn context(&self, path: &Path) -> Result<PathBuf, String> {
        if !matches!(self, Self::Confined(_)) {
            return Ok(path.to_owned());
        }

        let place =
            self.locate(path).map_err(|error| format!("open {}: {error}", self.shown(path)))?;
        let ignored = path.join(".dockerignore");
        if place.join(".dockerignore").is_symlink() && self.locate(&ignored).is_err() {
            return Err(format!(
                "{} is a symlink that doesn't point to a file in the repository",
                self.shown(&ignored)
            ));
        }
        Ok(place)
    }
}

struct ChunkWriter(mpsc::Sender<Bytes>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Bytes::copy_from_slice(bytes)).map_err(|_| ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn git_mode(mode: u32) -> u32 {
    if mode & 0o100 == 0 { 0o644 } else { 0o755 }
}

impl ProjectFiles for SourceTree {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self {
            Self::Client(client) => client.read(path),
            Self::Confined(_) => LocalFiles.read(&self.locate(path)?),
        }
    }

    fn describe(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<DetailedListing> {
        match self {
            Self::Client(client) => client.describe(path, skipped),
            Self::Confined(_) => {
                let mut listing = LocalFiles.describe(&self.locate(path)?, skipped)?;
                listing.values_mut().for_each(|file| file.mode = git_mode(file.mode));
                Ok(listing)
            }
        }
    }

    fn entries(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<CopiedEntries> {
        match self {
            Self::Client(client) => client.entries(path, skipped),
            Self::Confined(_) => {
                let mut entries = LocalFiles.entries(&self.locate(path)?, skipped)?;
                for entry in entries.values_mut() {
                    (entry.uid, entry.gid) = (0, 0);
                    entry.mode = git_mode(entry.mode);
                }
                Ok(entries)
            }
        }
    }

    fn names(&self, directory: &Path) -> io::Result<Vec<String>> {
        match self {
            Self::Client(client) => client.names(directory),
            Self::Confined(_) => LocalFiles.names(&self.locate(directory)?),
        }
    }

    fn lookups(&self) -> Option<VariableLookups> {
        match self {
            Self::Client(client) => client.lookups(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_path_leads_out_of_a_repository() {
        let directory = tempfile::tempdir().unwrap();
        let outside = directory.path().canonicalize().unwrap();
        let root = outside.join("files");
        std::fs::create_dir(&root).unwrap();
        std::fs::write(outside.join("secret"), "outside").unwrap();
        std::fs::write(root.join("file"), "inside").unwrap();
        for (name, target) in [("same", "file"), ("up", ".."), (".dockerignore", "../secret")] {
            symlink(target, root.join(name)).unwrap();
        }

        let tree = SourceTree::Confined(root);
        assert_eq!(tree.read(Path::new("/same")).unwrap(), b"inside");
        for path in [Path::new("/../secret"), Path::new("/up/secret"), &outside.join("secret")] {
            assert_eq!(tree.read(path).unwrap_err().kind(), ErrorKind::NotFound);
        }
        assert_eq!(tree.describe(Path::new("/up"), &[]).unwrap_err().kind(), ErrorKind::NotFound);
        assert!(tree.context(Path::new("/up")).is_err());
        assert!(tree.context(Path::new("/")).unwrap_err().contains(".dockerignore"));
    }
}
