//! Loop devices: block devices whose data is in a file.
#![expect(unsafe_code, reason = "no crate wraps the ioctls")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

/// The settings of a device (`struct loop_info64`).
#[repr(C)]
struct LoopInfo {
    /// Device, inode, device number, offset and size limit.
    numbers: [u64; 5],
    /// Number, and the type and length of the encryption key.
    codes: [u32; 3],
    flags: u32,
    /// The names of the file and of the encryption, the key, and its initial values.
    texts: [u8; 176],
}

/// The file and the settings of a new device (`struct loop_config`).
#[repr(C)]
struct LoopConfig {
    file: u32,
    block_size: u32,
    info: LoopInfo,
    reserved: [u64; 8],
}

const LOOP_CTL_REMOVE: u32 = 0x4c81;
const LOOP_CTL_GET_FREE: u32 = 0x4c82;
const LOOP_CONFIGURE: u32 = 0x4c0a;
/// The kernel detaches the device when nothing uses it any more.
const LO_FLAGS_AUTOCLEAR: u32 = 4;

/// How often to ask for a free device: another process can take each.
const ATTEMPTS: u32 = 20;

/// A loop device. It is detached when this is dropped and its file system is not mounted.
#[derive(Debug)]
pub struct LoopDevice {
    path: PathBuf,
    _device: File,
}

impl LoopDevice {
    /// Attaches a file to a free loop device.
    ///
    /// # Errors
    /// If the kernel has no loop devices.
    pub fn attach(file: &File) -> io::Result<Self> {
        let open = |path: &Path| File::options().read(true).write(true).open(path);
        let control = open(Path::new("/dev/loop-control"))?;
        for _ in 0..ATTEMPTS {
            // SAFETY: this ioctl has no argument.
            let number =
                check(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE as _) })?;
            let path = PathBuf::from(format!("/dev/loop{number}"));
            let device = open(&path)?;
            match configure(&device, file) {
                Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {}
                result => return result.map(|()| Self { path, _device: device }),
            }
        }
        Err(io::Error::other("other processes take all free loop devices"))
    }

    /// The device node.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Removes a loop device with its settings. The kernel makes a new one when none is free.
///
/// # Errors
/// `ResourceBusy` if the device has a file, or is open.
pub fn remove(number: u32) -> io::Result<()> {
    let control = File::options().read(true).write(true).open("/dev/loop-control")?;
    let number = libc::c_ulong::from(number);
    // SAFETY: the ioctl takes a plain number.
    check(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_REMOVE as _, number) }).map(drop)
}

fn configure(device: &File, file: &File) -> io::Result<()> {
    let config = LoopConfig {
        file: u32::try_from(file.as_raw_fd()).map_err(io::Error::other)?,
        block_size: 0,
        info: LoopInfo {
            numbers: [0; 5],
            codes: [0; 3],
            flags: LO_FLAGS_AUTOCLEAR,
            texts: [0; 176],
        },
        reserved: [0; 8],
    };
    // SAFETY: the ioctl reads a `loop_config`, which lives until the call returns.
    check(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE as _, &raw const config) })?;
    Ok(())
}

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_defines_the_sizes() {
        assert_eq!(size_of::<LoopInfo>(), 232);
        assert_eq!(size_of::<LoopConfig>(), 304);
    }
}
