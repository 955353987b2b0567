//! What a server needs for replicated volumes, and the one file that they add to its `/etc`.

use std::path::Path;
use std::{fs, io};

use crate::config::ReplicaConfig;
use crate::{module, program, status};

/// The kernel asks `drbdadm` before each resync, and that refuses devices which it does not know.
const INCLUDE: &str = "/etc/drbd.d/pontoon.res";

/// Before this version, a loop device with direct I/O can ignore that its file is synchronous.
const OLDEST_KERNEL: [u32; 2] = [6, 1];

/// The programs, each with the package that has it in Debian and Ubuntu.
const PROGRAMS: [(&str, &str); 9] = [
    ("drbdsetup", "drbd-utils"),
    ("drbdmeta", "drbd-utils"),
    ("drbdadm", "drbd-utils"),
    ("mke2fs", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("fsfreeze", "util-linux"),
    ("losetup", "mount"),
    ("mount", "mount"),
    ("umount", "mount"),
];

/// Whether this server can keep copies. It loads no module.
///
/// # Errors
/// What the server lacks.
pub fn check_host() -> Result<(), String> {
    let release = module::running_kernel();
    check_kernel(&release)?;

    match fs::read_to_string(status::PATH) {
        Ok(text) => check_version(&text)?,
        Err(_) if has_module(&release) => module::faults().running.map_or(Ok(()), Err)?,
        Err(_) => return Err("the kernel has no module drbd".to_owned()),
    }

    match PROGRAMS.into_iter().find(|(name, _)| program::find(name).is_none()) {
        Some((name, package)) => Err(format!("{name} is missing: install the package {package}")),
        None => Ok(()),
    }
}

/// Says if the DRBD module that the server would load, now or after its next boot, is not
/// supported. Blocking.
pub fn module_warning() -> Option<String> {
    let faults = module::faults();
    faults.running.or(faults.next)
}

/// Whether this server keeps copies of replicated volumes.
pub fn has_copies() -> bool {
    Path::new(INCLUDE).exists()
}

fn check_kernel(release: &str) -> Result<(), String> {
    let [major, minor] = OLDEST_KERNEL;
    match module::numbers(release).into_iter().ge(OLDEST_KERNEL) {
        true => Ok(()),
        false => Err(format!("Linux {release} is too old: boot {major}.{minor} or newer")),
    }
}

fn has_module(release: &str) -> bool {
    Path::new(module::KERNELS).join(release).join("kernel/drivers/block/drbd").exists()
}

fn check_version(status: &str) -> Result<(), String> {
    match status.split_whitespace().nth(1).unwrap_or_default() {
        version if module::is_supported(version) => Ok(()),
        version => {
            Err(format!("DRBD {version} is loaded, and only the kernel's own 8.4 is supported"))
        }
    }
}

/// Loads the module, and lets `drbdadm` find the copies.
pub(crate) async fn prepare(config: &ReplicaConfig) -> io::Result<()> {
    if !Path::new(status::PATH).exists() {
        program::run("modprobe", &[&"drbd"]).await?;
    }
    check_host().map_err(io::Error::other)?;

    let directory = config.resources_dir();
    fs::create_dir_all(&directory)?;
    let text = format!("# Written by Pontoon.\ninclude \"{}/*.res\";\n", directory.display());
    if fs::read_to_string(INCLUDE).is_ok_and(|present| present == text) {
        return Ok(());
    }
    let written = pontoon_files::write_private(Path::new(INCLUDE), text.as_bytes());
    written.map_err(|error| io::Error::other(format!("write {INCLUDE}: {error}")))
}

pub(crate) fn forget(config: &ReplicaConfig) {
    if fs::remove_dir(config.resources_dir()).is_ok() {
        drop(fs::remove_file(INCLUDE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_that_would_lose_writes_is_refused() {
        assert_eq!(check_kernel("6.1.0-40-amd64"), Ok(()));
        assert_eq!(check_kernel("10.0.1"), Ok(()));
        assert!(check_kernel("6.0.19").is_err());
        assert!(check_kernel("5.15.0-160-generic").unwrap_err().contains("5.15.0"));
    }

    #[test]
    fn only_the_kernels_own_version_is_used() {
        assert_eq!(check_version("version: 8.4.11 (api:1/proto:86-101)\n"), Ok(()));
        assert!(
            check_version("version: 9.2.12 (api:2/proto:118-122)").unwrap_err().contains("9.2.12")
        );
    }
}
