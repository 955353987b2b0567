//! Finds the files that earlier versions have put into the wrong one of two nested volumes.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use pontoon_container::resolve_targets;
use pontoon_tree::{Confinement, open_in, path_of};
use rustix::fs::{Mode, OFlags};

/// The rest of a path that is below a directory.
fn below(path: &Path, directory: &Path) -> Option<PathBuf> {
    let rest = path.strip_prefix(directory).ok()?;
    (!rest.as_os_str().is_empty()).then(|| rest.to_owned())
}

/// A mount of a container, for [`hidden_files`].
#[derive(Debug)]
pub struct ListedMount {
    pub target: String,
    /// Its files; `None` if no container of an earlier version can have written there.
    pub files: Option<MountedFiles>,
}

/// Where the files of a mount are.
#[derive(Debug)]
pub struct MountedFiles {
    /// The path at which this process finds them.
    pub path: PathBuf,
    /// The place for users.
    pub name: String,
}

/// Versions that mounted volumes in the order of their list hid a volume by a later one above it.
/// Returns a message for each place that has got files so, which the inner volume now hides.
/// `rootfs` has the container's symlinks, and the node ran such a version until `upgraded`.
/// Blocking.
pub fn hidden_files(mounts: &[ListedMount], rootfs: &Path, upgraded: SystemTime) -> Vec<String> {
    let targets: Vec<&str> = mounts.iter().map(|mount| mount.target.as_str()).collect();
    let resolved = resolve_targets(rootfs, &targets).unwrap_or_default();
    let mut messages = Vec::new();
    for (inner, target) in targets.iter().enumerate() {
        let rest_below = |outer: usize| {
            below(Path::new(target), Path::new(targets[outer]))
                .or_else(|| below(resolved.get(inner)?, resolved.get(outer)?))
        };
        let hidden = (inner + 1..mounts.len()).filter_map(|outer| {
            let (files, rest) = (mounts[outer].files.as_ref()?, rest_below(outer)?);
            has_old_content(&files.path, &rest, upgraded).then(|| {
                format!(
                    "Earlier versions kept the files of {target} in the volume at {}, because that is listed later. They are in {}/{}, and the volume at {target} hides them in new pods: compare the two, and move what is missing",
                    targets[outer],
                    files.name,
                    rest.display()
                )
            })
        });
        messages.extend(hidden);
    }
    messages
}

/// Whether there is more at a path in a volume than a mount point, which is from before the
/// upgrade.
fn has_old_content(volume: &Path, path: &Path, upgraded: SystemTime) -> bool {
    let root = rustix::fs::open(volume, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let found = root.and_then(|root| open_in(root, path, OFlags::PATH, Confinement::InRoot));
    let created = |found: &OwnedFd| fs::metadata(path_of(found))?.created();
    let found = found.ok().filter(|found| !created(found).is_ok_and(|at| at > upgraded));
    found.is_some_and(|found| match fs::read_dir(path_of(&found)) {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => fs::metadata(path_of(&found)).is_ok_and(|file| file.len() > 0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_reported_where_the_order_of_the_list_has_put_them() {
        let dir = tempfile::tempdir().unwrap();
        let (image, volume) = (dir.path().join("image"), dir.path().join("volume"));
        for path in [&image, &volume.join("data"), &volume.join("empty")] {
            fs::create_dir_all(path).unwrap();
        }
        fs::write(volume.join("data/runs"), "1").unwrap();
        std::os::unix::fs::symlink("app", image.join("link")).unwrap();
        let messages = |targets: [&str; 2]| {
            let mounts = targets.map(|target| ListedMount {
                target: target.to_owned(),
                files: Some(MountedFiles { path: volume.clone(), name: "/outer".to_owned() }),
            });
            hidden_files(&mounts, &image, SystemTime::now())
        };
        for inner in ["/app/data", "/link/data", "/app/data/runs"] {
            let found = messages([inner, "/app"]);
            assert!(found.len() == 1 && found[0].contains("are in /outer/data"), "{found:?}");
        }
        for targets in [["/app", "/app/data"], ["/app/empty", "/app"], ["/app/none", "/app"]] {
            assert_eq!(messages(targets), [""; 0]);
        }
    }
}
