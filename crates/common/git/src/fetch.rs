//! Serves a request: the branch's commit, then its files in Git LFS, then its submodules in the
//! same way.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use gix::ObjectId;
use gix::objs::{CommitRefIter, Kind};
use pontoon_egress::Reach;

use crate::access::Access;
use crate::budget::Budget;
use crate::error::GitError;
use crate::location::Location;
use crate::objects::{HASH, Objects};
use crate::{Failure, GitCommit, GitRequest, checkout, lfs, remote, settings};

/// The most submodules that are fetched, at all depths together.
const SUBMODULES_MAX: usize = 100;
/// A submodule of the request's repository has depth 1.
const DEPTH_MAX: usize = 5;
/// The most submodules that are named as not fetched.
const SKIPPED_NAMED: usize = 20;
const ANONYMOUSLY: &str =
    " without credentials (previews only use their parent's with the option --submodules)";

pub(crate) fn read(request: &GitRequest, reach: Reach) -> Result<GitCommit, Failure> {
    let access = Access::new(request, reach)?;
    let mut objects = request.wants_files.then(|| Objects::new(&request.directory)).transpose()?;
    let mut branches = BTreeMap::new();
    let (id, moved) = remote::talk(&access, &access.home, |server| {
        let id = server.tip(&request.branch)?;
        if request.wants_branches {
            branches = server.other_branches(&request.branch)?;
        }
        objects.as_mut().map_or(Ok(()), |objects| server.receive(id, objects))?;
        Ok(id)
    })?;

    let anonymous =
        request.has_anonymous_submodules.then(|| Access::anonymous(request, reach)).transpose()?;
    let mut fetch = Fetch {
        request,
        access: &access,
        submodule_access: anonymous.as_ref().unwrap_or(&access),
        budget: Budget::default(),
        submodules: Vec::new(),
        skipped: Vec::new(),
    };
    let mut subject = String::new();
    if let Some(objects) = objects {
        subject = crate::subject(&objects.load(id, Kind::Commit)?);
        checkout::create_directory(&request.work_tree())?;
        let location = fetch.submodule_access.home.clone();
        fetch.write(
            &Repository { location, id, path: PathBuf::new(), depth: 0 },
            &moved,
            objects,
        )?;
        fetch.read_submodules()?;
    }

    let (submodules, host_key) = (fetch.skipped, access.new_host_keys()?);
    Ok(GitCommit { id: id.to_string(), subject, submodules, host_key, branches })
}

/// A commit, and its empty directory in the work tree.
#[derive(Clone)]
struct Repository {
    /// What the relative URLs of its submodules start from.
    location: Location,
    id: ObjectId,
    path: PathBuf,
    depth: usize,
}

struct Fetch<'r> {
    request: &'r GitRequest,
    access: &'r Access,
    submodule_access: &'r Access,
    budget: Budget,
    /// Those that are fetched, and those that will be.
    submodules: Vec<Repository>,
    skipped: Vec<String>,
}

impl Fetch<'_> {
    fn read_submodules(&mut self) -> Result<(), Failure> {
        let mut done = 0;
        while let Some(submodule) = self.submodules.get(done).cloned() {
            self.read_submodule(&submodule).map_err(|error| {
                let (path, location) = (submodule.path.display(), &submodule.location);
                let how = if self.request.has_anonymous_submodules { ANONYMOUSLY } else { "" };
                let what = format!("fetch the submodule {path} from {location}{how}");
                GitError::during(&what, &error)
            })?;
            done += 1;
        }
        Ok(())
    }

    fn read_submodule(&mut self, submodule: &Repository) -> Result<(), Failure> {
        let mut objects = Objects::new(&self.request.directory)?;
        let ((), moved) = remote::talk(self.submodule_access, &submodule.location, |server| {
            server.receive(submodule.id, &mut objects)
        })?;
        self.write(submodule, &moved, objects)
    }

    /// Writes the files of a repository that was found at `moved`, and notes its submodules.
    fn write(
        &mut self,
        repository: &Repository,
        moved: &Location,
        objects: Objects,
    ) -> Result<(), Failure> {
        let commit = objects.load(repository.id, Kind::Commit)?;
        let tree = CommitRefIter::from_bytes(&commit, HASH).tree_id()?;
        let root = self.request.work_tree().join(&repository.path);
        let found = checkout::write(&objects, tree, &root, &mut self.budget)?;

        let gitmodules = found.gitmodules.filter(|_| !found.submodules.is_empty());
        let urls = settings::submodule_urls(&objects, gitmodules)?;
        for (path, id) in &found.submodules {
            let (url, path) = (urls.get(path), repository.path.join(path));
            match url {
                Some(url) => self.add_submodule(repository, url, *id, &path).map_err(|error| {
                    GitError::during(&format!("the submodule {}", path.display()), &error)
                })?,
                None if self.skipped.len() < SKIPPED_NAMED => {
                    self.skipped.push(path.display().to_string());
                }
                None => {}
            }
        }

        let wanted = lfs::Wanted::of(&objects, &found, &mut self.budget)?;
        // That frees its room on the disk.
        drop(objects);
        let access = if repository.depth == 0 { self.access } else { self.submodule_access };
        wanted.fetch(access, moved, &root)
    }

    fn add_submodule(
        &mut self,
        parent: &Repository,
        url: &str,
        id: ObjectId,
        path: &Path,
    ) -> Result<(), Failure> {
        if self.submodules.len() == SUBMODULES_MAX {
            return Err(format!("a commit can have up to {SUBMODULES_MAX} submodules").into());
        }
        if parent.depth == DEPTH_MAX {
            return Err(format!("submodules can be nested up to {DEPTH_MAX} deep").into());
        }

        let location = self.submodule_access.usable(parent.location.join(url)?)?;
        let (path, depth) = (path.to_owned(), parent.depth + 1);
        self.submodules.push(Repository { location, id, path, depth });
        Ok(())
    }
}
