//! `hostPath` volumes: creates the path, or checks that it has the type in the volume's spec.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::HostPathVolumeSource;

use crate::error::Cause;
use crate::prepared::PreparedVolume;

/// Sets up a pod's `hostPath` volume. Blocking.
pub(crate) fn set_up(
    source: &HostPathVolumeSource,
    must_exist: bool,
) -> Result<PreparedVolume, Cause> {
    if must_exist && is_missing(Path::new(&source.path)) {
        let error = "invalid mount config for type \"bind\": bind source path does not exist";
        return Err(Cause::Rejected(format!("{error}: {}", source.path)));
    }
    Ok(PreparedVolume::directory(ensure(source)?, false))
}

pub(crate) fn is_missing(path: &Path) -> bool {
    fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Creates the path of a `hostPath` volume if it is missing and its type allows that, checks that
/// it has this type, and returns it.
pub(crate) fn ensure(source: &HostPathVolumeSource) -> Result<PathBuf, Cause> {
    let path = PathBuf::from(&source.path);
    let invalid = |what, text: &str| Cause::Rejected(format!("{what}: {text:?} is not valid"));
    let has_parent_dir = path.components().any(|c| c == std::path::Component::ParentDir);
    if !path.is_absolute() || has_parent_dir {
        return Err(invalid("hostPath", &source.path));
    }

    let kind = source.type_.as_deref().unwrap_or_default();
    create_if_missing(&path, kind).map_err(Cause::file("create", &path))?;
    let found = fs::metadata(&path).map_err(Cause::file("find", &path))?.file_type();
    let (has_type, expected) = match kind {
        // Without a type, anything is accepted.
        "" => (true, ""),
        "Directory" | "DirectoryOrCreate" => (found.is_dir(), "a directory"),
        "File" | "FileOrCreate" => (found.is_file(), "a file"),
        "Socket" => (found.is_socket(), "a socket file"),
        "CharDevice" => (found.is_char_device(), "a character device"),
        "BlockDevice" => (found.is_block_device(), "a block device"),
        _ => return Err(invalid("hostPath type", kind)),
    };
    if has_type {
        return Ok(path);
    }
    Err(Cause::HostPath { path, expected })
}

/// Creates what a volume of this type needs. The path of other types must exist already.
fn create_if_missing(path: &Path, kind: &str) -> io::Result<()> {
    let create_directory = || fs::DirBuilder::new().recursive(true).mode(0o755).create(path);
    match kind {
        "DirectoryOrCreate" => create_directory(),
        "FileOrCreate" => {
            fs::OpenOptions::new().append(true).create(true).mode(0o644).open(path).map(drop)
        }
        // Without a type, the path can be anything. If it is missing, a directory is created,
        // because a bind mount needs an existing source.
        "" if fs::symlink_metadata(path).is_err() => create_directory(),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(path: &Path, kind: &str) -> bool {
        let source = HostPathVolumeSource {
            path: path.to_string_lossy().into_owned(),
            type_: Some(kind.to_owned()),
        };
        ensure(&source).is_ok()
    }

    #[test]
    fn types_are_checked_and_missing_paths_created() {
        let dir = tempfile::tempdir().unwrap();
        let (file, folder) = (dir.path().join("f"), dir.path().join("d"));
        // Neither exists at first. Only the types with `OrCreate` create them.
        assert!(!is_accepted(&folder, "Directory") && !is_accepted(&file, "File"));
        assert!(is_accepted(&folder, "DirectoryOrCreate") && is_accepted(&file, "FileOrCreate"));
        assert!(is_accepted(&folder, "Directory") && is_accepted(&file, "File"));
        for wrong in ["Directory", "Socket", "CharDevice", "BlockDevice", "Nonsense"] {
            assert!(!is_accepted(&file, wrong), "{wrong}");
        }
        assert!(!is_accepted(&folder, "File"));
        assert!(is_accepted(Path::new("/dev/null"), "CharDevice"));
    }

    #[test]
    fn without_a_type_every_path_is_accepted_and_a_missing_one_becomes_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        assert!(is_accepted(Path::new("/dev/null"), ""));
        assert!(is_accepted(&dir.path().join("a/b"), "") && dir.path().join("a/b").is_dir());
    }

    #[test]
    fn relative_paths_and_parent_directories_are_refused() {
        assert!(
            !is_accepted(Path::new("relative"), "") && !is_accepted(Path::new("/tmp/../etc"), "")
        );
    }
}
