//! The two loop devices of an image. They are found by their file, so a crash leaves none behind.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use pontoon_container::loop_device;
use tracing::debug;

use crate::blocking;
use crate::files::{DATA_OFFSET, make_synchronous};
use crate::program::run;

const REMOVE_ATTEMPTS: u32 = 20;
const REMOVE_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Loops {
    pub metadata: PathBuf,
    pub data: PathBuf,
}

/// Sets up those that the image lacks.
pub(crate) async fn open(image: &Path) -> io::Result<Loops> {
    // An image that was copied to another disk has lost the flag.
    let path = image.to_owned();
    blocking(move || make_synchronous(&path)).await?;

    let (limit, offset) = (format!("--sizelimit={DATA_OFFSET}"), format!("--offset={DATA_OFFSET}"));
    let (metadata, data) = (one(image, 0, limit).await?, one(image, DATA_OFFSET, offset).await?);
    refuse_discards(&data).await?;
    Ok(Loops { metadata, data })
}

async fn one(image: &Path, offset: u64, option: String) -> io::Result<PathBuf> {
    if let Some((device, _)) = of_image(image).into_iter().find(|(_, its)| *its == offset) {
        return Ok(device);
    }

    let device = run("losetup", &[&"--find", &"--show", &option, &image]).await?;
    // Where the disk cannot do that, the data is cached twice, and is as durable.
    if let Err(error) = run("losetup", &[&"--direct-io=on", &device]).await {
        debug!(%error, "a copy of a volume goes through the page cache");
    }
    Ok(device.into())
}

/// Discards, and requests for zeroes, would punch holes into the image, which a full disk could
/// not fill again.
async fn refuse_discards(device: &Path) -> io::Result<()> {
    let limit = sysfs(device).join("queue/discard_max_bytes");
    blocking(move || match fs::read_to_string(&limit)?.trim() {
        "0" => Ok(()),
        _ => fs::write(&limit, "0"),
    })
    .await
}

/// The minor number of the DRBD device that has the image.
pub(crate) fn holder(image: &Path) -> Option<u16> {
    let (device, _) = of_image(image).into_iter().find(|(_, offset)| *offset == DATA_OFFSET)?;
    let holder = fs::read_dir(sysfs(&device).join("holders")).ok()?.next()?.ok()?;
    holder.file_name().to_str()?.strip_prefix("drbd")?.parse().ok()
}

/// Makes the kernel see that the image has grown.
pub(crate) async fn refresh(image: &Path) -> io::Result<()> {
    for (device, _) in of_image(image).into_iter().filter(|(_, offset)| *offset == DATA_OFFSET) {
        run("losetup", &[&"--set-capacity", &device]).await?;
    }
    Ok(())
}

pub(crate) async fn close(image: &Path) -> io::Result<()> {
    for (device, offset) in of_image(image) {
        run("losetup", &[&"--detach", &device]).await?;
        if offset == DATA_OFFSET
            && let Err(error) = blocking(move || remove(&device)).await
        {
            debug!(%error, "cannot remove a loop device that refuses discards");
        }
    }
    Ok(())
}

/// Newer kernels would refuse the discards of the device's next user, too, and cannot be told
/// otherwise. udev may have the device open for a moment. Blocking.
fn remove(device: &Path) -> io::Result<()> {
    let number = device.to_str().and_then(|path| path.strip_prefix("/dev/loop")?.parse().ok());
    let number = number.ok_or(io::ErrorKind::InvalidInput)?;

    for _ in 1..REMOVE_ATTEMPTS {
        match loop_device::remove(number) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                thread::sleep(REMOVE_PAUSE)
            }
            result => return result,
        }
    }
    loop_device::remove(number)
}

fn sysfs(device: &Path) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default())
}

/// The devices, each with its offset. One that was detached while it was open is on its way out.
fn of_image(image: &Path) -> Vec<(PathBuf, u64)> {
    let describe = |entry: fs::DirEntry| {
        let read = |name: &str| fs::read_to_string(entry.path().join("loop").join(name)).ok();
        let is_ours = Path::new(read("backing_file")?.trim_end_matches('\n')) == image
            && read("autoclear")?.trim() == "0";
        let offset = read("offset").filter(|_| is_ours)?.trim().parse().ok()?;
        Some((Path::new("/dev").join(entry.file_name()), offset))
    };
    fs::read_dir("/sys/block").into_iter().flatten().flatten().filter_map(describe).collect()
}
