//! Checks whether this machine can run containers, and changes nothing. The errors say how to fix
//! the machine.

use crate::cgroup::Hierarchies;
use crate::kernel;

/// Checks that the kernel has the newest system call that every container needs. A distribution may
/// have added it to an older version.
pub fn check_kernel() -> Result<(), String> {
    if kernel::has_mount_setattr() {
        return Ok(());
    }
    Err(format!(
        "Linux {} is too old to run containers: it lacks mount_setattr; install 5.12 or newer",
        kernel_release()
    ))
}

/// The kernel's version, as `uname -r` prints it.
#[must_use]
pub fn kernel_release() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

/// Checks that the cgroup controllers which every pod needs are mounted writable. Returns the
/// version of their hierarchy.
pub fn check_controllers() -> Result<u8, String> {
    let hierarchies = Hierarchies::detect().map_err(|e| format!("cannot find cgroups: {e}"))?;
    hierarchies.check_mounts().map_err(|refusal| refusal.to_string())
}
