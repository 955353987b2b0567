//! The places at which something is mounted in every container. Images lack some of them, and then
//! each container would create them in its own writable layer. So all containers share a layer that
//! has them, below those of the image. Docker has such a layer, too, but one for each container.

use std::fs::{self, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use pontoon_container::{Mount, Rootfs};

/// Below the node's data directory.
pub(crate) const DIRECTORY: &str = "mount-points";
/// The directory in which the Kubernetes API's clients find their token.
const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// A shared layer. Containers use it, so that its content never changes.
struct SharedLayer {
    name: &'static str,
    /// Parents first.
    directories: &'static [&'static str],
}

const PLAIN: SharedLayer =
    SharedLayer { name: "plain", directories: &["", "dev", "etc", "proc", "sys"] };
/// It also has the file by which programs know that they run in Docker, and `/etc/mtab`.
const DOCKER: SharedLayer = SharedLayer { name: "docker", ..PLAIN };
const WITH_TOKEN: SharedLayer = SharedLayer {
    name: "with-token",
    directories: &[
        "",
        "dev",
        "etc",
        "proc",
        "sys",
        "var",
        "var/run",
        "var/run/secrets",
        "var/run/secrets/kubernetes.io",
        "var/run/secrets/kubernetes.io/serviceaccount",
    ],
};
/// The files of all layers.
const FILES: [&str; 3] = ["etc/hostname", "etc/hosts", "etc/resolv.conf"];

/// Creates the layers, or completes them.
pub(crate) fn create(data_dir: &Path) -> io::Result<()> {
    for layer in [PLAIN, DOCKER, WITH_TOKEN] {
        let root = data_dir.join(DIRECTORY).join(layer.name);
        for directory in layer.directories.iter().map(|path| root.join(path)) {
            fs::create_dir_all(&directory)?;
            fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
        }
        for file in FILES.map(|path| root.join(path)) {
            create_file(&file, 0o644)?;
        }
    }
    let root = data_dir.join(DIRECTORY).join(DOCKER.name);
    create_file(&root.join(".dockerenv"), 0o755)?;
    match symlink("/proc/mounts", root.join("etc/mtab")) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

fn create_file(path: &Path, mode: u32) -> io::Result<()> {
    let file = OpenOptions::new().create(true).append(true).open(path)?;
    file.set_permissions(Permissions::from_mode(mode))
}

/// The layers of a container with these mounts: those of its image, and below them a shared one if
/// it exists.
pub(crate) fn add_below(data_dir: &Path, mounts: &[Mount], image: Vec<PathBuf>) -> Vec<PathBuf> {
    let has_token = mounts.iter().any(|mount| mount.target == TOKEN);
    add(data_dir, if has_token { &WITH_TOKEN } else { &PLAIN }, image)
}

/// The same for a container of Docker's API.
pub(crate) fn add_below_docker(data_dir: &Path, image: Vec<PathBuf>) -> Vec<PathBuf> {
    add(data_dir, &DOCKER, image)
}

fn add(data_dir: &Path, layer: &SharedLayer, mut image: Vec<PathBuf>) -> Vec<PathBuf> {
    let root = data_dir.join(DIRECTORY).join(layer.name);
    if (1..Rootfs::MAX_LAYERS).contains(&image.len()) && root.is_dir() {
        image.insert(0, root);
    }
    image
}

#[cfg(test)]
mod tests {
    use pontoon_container::MountKind;

    use super::*;

    #[test]
    fn containers_with_a_token_have_a_place_for_it() {
        let dir = tempfile::tempdir().unwrap();
        let image = vec![PathBuf::from("/image")];
        assert_eq!(add_below(dir.path(), &[], image.clone()), image);
        // The second time changes nothing.
        for _ in 0..2 {
            create(dir.path()).unwrap();
        }
        let kind = MountKind::Bind { source: "/token".into() };
        let token = Mount { target: TOKEN.to_owned(), kind, read_only: true };
        for (mounts, has_token) in [(&[][..], false), (&[token][..], true)] {
            let layers = add_below(dir.path(), mounts, image.clone());
            assert_eq!(layers[1..], image);
            assert!(layers[0].join("etc/hosts").is_file());
            assert_eq!(layers[0].join(&TOKEN[1..]).is_dir(), has_token);
        }
        for count in [0, Rootfs::MAX_LAYERS] {
            let image = vec![PathBuf::from("/image"); count];
            assert_eq!(add_below(dir.path(), &[], image).len(), count);
        }
    }
}
