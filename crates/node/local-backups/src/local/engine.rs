//! Saves what only a node knows: the records of its containers of `docker run`, of its bridge
//! networks and of its volumes, and the images that were loaded on it alone.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use pontoon_data_wire::ReportStep;
use pontoon_data_wire::backup::images::require_none_missing;
use pontoon_data_wire::backup::requests::{JobError, Outcome, SnapshotJob};
use pontoon_data_wire::backup::staging::Staging;
use pontoon_data_wire::backup_layout::{NODE_IMAGES_DIRECTORY, node_path};
use pontoon_image::{Image, ImageLayout, ImageReference, Origin};
use pontoon_model::names::{
    DOCKER_CONTAINERS_DIRECTORY, DOCKER_NETWORKS_DIRECTORY, DOCKER_VOLUMES_DIRECTORY,
};
use pontoon_restic::{Backup, Source};

use super::LocalBackups;

/// The directories with records, each with how many levels down these are. What lies deeper is a
/// writable layer, a log or the data of a volume.
const RECORDS: [(&str, usize); 3] = [
    (DOCKER_CONTAINERS_DIRECTORY, 1),
    (DOCKER_NETWORKS_DIRECTORY, 0),
    (DOCKER_VOLUMES_DIRECTORY, 1),
];

impl LocalBackups {
    /// Whether there is anything to save. The default network alone is nothing. Blocking.
    pub(super) fn has_engine_records(&self) -> io::Result<bool> {
        let mut count = self.own_images().len();
        for (name, _) in RECORDS {
            let paths = entries(&self.data_dir.join(name))?;
            let is_default = |path: &PathBuf| {
                name == DOCKER_NETWORKS_DIRECTORY
                    && path.file_stem().is_some_and(|it| it == "default")
            };
            count += paths.iter().filter(|path| !is_default(path)).count();
        }
        Ok(count > 0)
    }

    fn own_images(&self) -> Vec<Arc<Image>> {
        self.images.images().into_iter().filter(|image| image.origin == Origin::Loaded).collect()
    }

    pub(super) async fn save_engine(
        self: &Arc<Self>,
        job: &SnapshotJob,
        report: &Arc<ReportStep>,
    ) -> Result<Outcome, JobError> {
        let gather = |this: &Self| -> io::Result<Staging> {
            let staging = Staging::create(&this.data_dir)?;
            for (name, depth) in RECORDS {
                copy_records(&this.data_dir.join(name), &staging.path().join(name), depth)?;
            }
            Ok(staging)
        };
        let staging = self.block("copy the records of the containers", gather).await?;
        let (images, missing) = self.lay_out_own_images().await?;

        let path = |name: &str| format!("{}/{name}", node_path(&job.tags.node));
        let records = RECORDS.map(|(name, _)| Source::new(staging.path().join(name), path(name)));
        let images_source = Source::new(images.path(), path(NODE_IMAGES_DIRECTORY));
        let sources = records.into_iter().chain([images_source]).collect();
        let backup = Backup { tags: job.tags.to_strings(), ..Backup::new(&job.host, sources) };

        let saved = self.client(job, report).backup(&backup, None).await?;
        require_none_missing(&missing).map(|()| saved.into())
    }

    /// Also returns the names of the images that are damaged.
    async fn lay_out_own_images(&self) -> Result<(ImageLayout, Vec<ImageReference>), JobError> {
        let mut pinned = Vec::new();
        let mut missing = Vec::new();
        for image in self.own_images() {
            match self.images.pin_image(Arc::clone(&image)).await {
                Ok(image) => pinned.push(image),
                Err(_) => missing.push(image),
            }
        }
        let layout = self.images.lay_out(pinned).await?;
        missing.extend_from_slice(&layout.left_out);
        // Nothing needs an image that was removed meanwhile.
        missing.retain(|image| {
            self.images.get_any_platform(&image.reference).is_some_and(|now| now.is(&image.digest))
        });
        Ok((layout, missing.iter().map(|image| image.reference.clone()).collect()))
    }
}

/// The paths in a directory, without hidden ones. There are none if it is gone.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let is_shown = |entry: &&fs::DirEntry| !entry.file_name().to_string_lossy().starts_with('.');
    Ok(entries.iter().filter(is_shown).map(fs::DirEntry::path).collect())
}

/// Copies the regular files that are `depth` directories below `from`. The engine replaces each
/// record atomically, so each copy is whole.
fn copy_records(from: &Path, to: &Path, depth: usize) -> io::Result<()> {
    fs::create_dir(to)?;
    for path in entries(from)? {
        let target = to.join(path.file_name().unwrap_or_default());
        let copied = fs::symlink_metadata(&path).and_then(|found| match depth {
            0 if found.is_file() => fs::copy(&path, &target).map(drop),
            1.. if found.is_dir() => copy_records(&path, &target, depth - 1),
            _ => Ok(()),
        });
        // Containers come and go meanwhile.
        if let Err(error) = copied
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display())));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_copied_without_data_or_links() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        for file in ["db/volume.json", "db/_data/rows", ".temporary-1/volume.json"] {
            fs::create_dir_all(from.join(file).parent().unwrap()).unwrap();
            fs::write(from.join(file), file).unwrap();
        }
        std::os::unix::fs::symlink("_data/rows", from.join("db/link")).unwrap();

        copy_records(&from, &to, 1).unwrap();

        assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
        assert_eq!(entries(&to.join("db")).unwrap(), [to.join("db/volume.json")]);
    }
}
