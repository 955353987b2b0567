//! Replaces the pointers of Git LFS by their content. As in a clone, a pointer counts only if
//! `.gitattributes` gives it `filter=lfs`.

pub(crate) mod pointer;
mod server;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use data_encoding::HEXLOWER;
use gix::attrs::Search;
use gix::attrs::search::{Attributes, MetadataCollection, Outcome};
use gix::glob::pattern::Case;
use gix::glob::search::pattern::List;
use gix::objs::Kind;
use sha2::{Digest, Sha256};

use self::pointer::Pointer;
use self::server::Server;
use crate::access::Access;
use crate::budget::Budget;
use crate::checkout::Found;
use crate::error::GitError;
use crate::location::Location;
use crate::objects::Objects;
use crate::{Failure, settings};

/// How many objects are asked for at once. Forges accept no more.
const BATCH_OBJECTS: usize = 100;
const DOWNLOADS_AT_ONCE: usize = 4;
const BUFFER_BYTES: usize = 64 << 10;

/// An object, and the files that have it. There is at least one.
type Files = (Pointer, Vec<PathBuf>);

/// What one repository has in Git LFS.
#[derive(Default)]
pub(crate) struct Wanted {
    objects: Vec<Files>,
    /// That of `.lfsconfig`.
    url: Option<String>,
}

impl Wanted {
    pub(crate) fn of(
        objects: &Objects,
        found: &Found,
        budget: &mut Budget,
    ) -> Result<Self, Failure> {
        if found.pointers.is_empty() {
            return Ok(Self::default());
        }

        let mut is_in_lfs = attributes(objects, found)?;
        let mut paths = BTreeMap::<Pointer, Vec<PathBuf>>::new();
        for (path, id) in found.pointers.iter().filter(|(path, _)| is_in_lfs(path)) {
            let pointer = Pointer::parse(&objects.load(*id, Kind::Blob)?).map_err(about(path))?;
            budget.grow_entry(pointer.size).map_err(about(path))?;
            paths.entry(pointer).or_default().push(path.clone());
        }

        let Some(first) = paths.values().flatten().next() else { return Ok(Self::default()) };
        let url = settings::lfs_url(objects, found.lfsconfig).map_err(about(first))?;
        Ok(Self { objects: paths.into_iter().collect(), url })
    }

    /// Overwrites the pointers below `root`.
    pub(crate) fn fetch(
        &self,
        access: &Access,
        repository: &Location,
        root: &Path,
    ) -> Result<(), Failure> {
        let Some((_, paths)) = self.objects.first() else { return Ok(()) };
        let server = Server::find(access, repository, self.url.as_deref());
        let server = server.map_err(about(&paths[0]))?;
        let mut batches = self.objects.chunks(BATCH_OBJECTS);
        batches.try_for_each(|batch| fetch_batch(&server, batch, root))
    }
}

fn about(path: &Path) -> impl Fn(Failure) -> Failure {
    move |error| GitError::during(&format!("fetch {} from Git LFS", path.display()), &error)
}

/// Tells whether a path has the attribute `filter=lfs`.
fn attributes(objects: &Objects, found: &Found) -> Result<impl FnMut(&Path) -> bool, Failure> {
    let (mut search, mut names) = (Search::default(), MetadataCollection::default());
    let root = Path::new("/");
    for (path, id) in &found.attributes {
        let (text, source) = (objects.load(*id, Kind::Blob)?, root.join(path));
        let may_have_macros = source.parent() == Some(root);
        let patterns = List::from_bytes(&text, source, Some(root), Attributes)?;
        search.add_pattern_list(patterns, &mut names, may_have_macros);
    }

    let mut outcome = Outcome::default();
    outcome.initialize_with_selection(&names, ["filter"]);
    Ok(move |path: &Path| {
        let (path, is_directory) = (path.as_os_str().as_bytes().into(), Some(false));
        outcome.reset();
        search.pattern_matching_relative_path(path, Case::Sensitive, is_directory, &mut outcome);
        let mut filters = outcome.iter_selected().map(|filter| filter.assignment.state);
        filters.any(|filter| filter.as_bstr().is_some_and(|name| name == "lfs"))
    })
}

fn fetch_batch(server: &Server<'_>, batch: &[Files], root: &Path) -> Result<(), Failure> {
    let pointers: Vec<&Pointer> = batch.iter().map(|(pointer, _)| pointer).collect();
    let offers = server.ask(&pointers).map_err(about(&batch[0].1[0]))?;

    let next = AtomicUsize::new(0);
    let work = || {
        while let Some((pointer, paths)) = batch.get(next.fetch_add(1, Ordering::Relaxed)) {
            let content = server.download(&offers, pointer);
            if let Err(error) = content.and_then(|content| save(content, pointer, root, paths)) {
                next.store(batch.len(), Ordering::Relaxed);
                return Err(about(&paths[0])(error));
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let workers = [(); DOWNLOADS_AT_ONCE].map(|()| scope.spawn(work));
        workers.into_iter().try_for_each(|worker| worker.join().expect("a download does not panic"))
    })
}

/// The paths are those of regular files that the checkout has created, and keep their modes.
fn save(
    content: impl Read,
    pointer: &Pointer,
    root: &Path,
    paths: &[PathBuf],
) -> Result<(), Failure> {
    let (first, mut content) = (root.join(&paths[0]), content.take(pointer.size + 1));
    let (mut file, mut buffer) = (File::create(&first)?, vec![0; BUFFER_BYTES]);
    let (mut hash, mut size) = (Sha256::new(), 0);
    loop {
        let read = content.read(&mut buffer);
        let count = read.map_err(|error| GitError::passing(GitError::of(&error).message))?;
        if count == 0 {
            break;
        }
        hash.update(&buffer[..count]);
        file.write_all(&buffer[..count])?;
        size += count as u64;
    }

    if size != pointer.size {
        return Err(format!("the server's file does not have {} bytes", pointer.size).into());
    }
    let oid = HEXLOWER.encode(&hash.finalize());
    if oid != pointer.oid {
        return Err("the server's file has another SHA-256 than the commit names".into());
    }

    for path in &paths[1..] {
        io::copy(&mut File::open(&first)?, &mut File::create(root.join(path))?)?;
    }
    Ok(())
}
