//! Measures what uses this node's disk. It walks the data directory, so it only runs on request.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use pontoon_admin_types::data::disks::DiskBreakdown;
use pontoon_agent::DockerRoot;
use pontoon_model::names::{DOCKER_CONTAINERS_DIRECTORY, DOCKER_VOLUMES_DIRECTORY};
use pontoon_model::replicated::COPIES_DIRECTORY;
use pontoon_mounts::disk_usage::DiskUsage;
use tokio::runtime::Handle;

use crate::local::LocalVolumes;

const BLOCK_BYTES: u64 = 512;

impl LocalVolumes {
    /// Blocking.
    pub(crate) fn measure_disk(&self) -> io::Result<DiskBreakdown> {
        let data_dir = &self.directories.data_dir;

        let stat = rustix::fs::statvfs(data_dir)?;
        let mut disk = DiskBreakdown {
            size_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            other_bytes: stat.f_blocks.saturating_sub(stat.f_bfree).saturating_mul(stat.f_frsize),
            reclaimable_bytes: Handle::current().block_on(self.agent.reclaimable_bytes()),
            deleted_volume_bytes: self.directories.deleted_bytes(),
            ..DiskBreakdown::default()
        };

        add_directories(&mut disk, data_dir)?;
        disk.volume_bytes = disk.volume_bytes.saturating_sub(disk.deleted_volume_bytes);
        Ok(disk)
    }
}

/// Moves the size of each directory from `other_bytes` to its category.
fn add_directories(disk: &mut DiskBreakdown, data_dir: &Path) -> io::Result<()> {
    let device = fs::metadata(data_dir)?.dev();
    // Docker's root has its own `volumes` and `containers`.
    let docker = DockerRoot::new(data_dir).path();
    let outer = fs::read_dir(data_dir)?.flatten();
    let outer = outer.filter(|entry| !docker.ends_with(entry.file_name()));

    for entry in outer.chain(fs::read_dir(&docker).into_iter().flatten().flatten()) {
        let own = entry.metadata().map_or(0, |metadata| metadata.blocks() * BLOCK_BYTES);
        let bytes = own + DiskUsage::on_device(&entry.path(), device).bytes;
        let category = match entry.file_name().to_str().unwrap_or_default() {
            "images" => &mut disk.image_bytes,
            "volumes" | DOCKER_VOLUMES_DIRECTORY | COPIES_DIRECTORY => &mut disk.volume_bytes,
            "volume-copies" => &mut disk.snapshot_bytes,
            "containers" | "pods" | "log-archive" | "task-logs" | DOCKER_CONTAINERS_DIRECTORY => {
                &mut disk.container_bytes
            }
            _ => &mut disk.system_bytes,
        };
        *category += bytes;
        disk.other_bytes = disk.other_bytes.saturating_sub(bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_volume_counts_once_as_a_volume() {
        let data_dir = tempfile::tempdir().unwrap();
        let docker = DockerRoot::new(data_dir.path());
        docker.create().unwrap();
        fs::create_dir_all(docker.volume("shop_data")).unwrap();
        fs::write(docker.volume("shop_data").join("table"), vec![1; 1 << 20]).unwrap();

        let mut disk = DiskBreakdown::default();
        add_directories(&mut disk, data_dir.path()).unwrap();

        assert_eq!((disk.volume_bytes >> 20, disk.system_bytes >> 20), (1, 0));
    }
}
