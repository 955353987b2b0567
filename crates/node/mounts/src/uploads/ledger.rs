//! What a volume remembers of its uploads. The layout of [`LEDGER_DIRECTORY`] is a stored format:
//!
//! - `ledger.json` says which upload the volume has.
//! - `manifests/` has the manifest of each recent upload.
//! - `versions/` has the files that uploads have replaced or deleted, by their digests.
//! - `staged/` has the new files of an upload in progress.
//! - `adopted/` has the files of a restored archive while they move into the top.
//! - `replaced/` has what `--overwrite` has removed, for a week.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::time::Duration;

use pontoon_uploads::{Content, Manifest, digest_of};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::files::{VolumeFiles, if_found};

pub const LEDGER_DIRECTORY: &str = ".pontoon-uploads";
/// A stack keeps up to twelve deployments.
const HISTORY_MAX: usize = 12;
const REPLACED_LIFETIME: Duration = Duration::from_hours(7 * 24);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Ledger {
    pub id: String,
    pub serial: u32,
    /// The uploads that have a manifest, the last used one last.
    pub history: Vec<String>,
    pub pending: Option<Pending>,
    pub skipped: Option<(String, String)>,
    pub has_unowned_files: bool,
}

/// The remaining steps of an upload whose files are staged, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Pending {
    pub id: String,
    pub serial: u32,
    pub overwritten: Vec<String>,
    pub removed: Vec<String>,
    pub written: Vec<String>,
}

fn own(path: &str) -> String {
    format!("{LEDGER_DIRECTORY}/{path}")
}

fn manifest_path(id: &str) -> String {
    own(&format!("manifests/{}", digest_of(id.as_bytes())))
}

pub(super) fn earlier_version(digest: &str) -> String {
    own(&format!("versions/{digest}"))
}

pub(super) fn staged(path: &str) -> String {
    own(&format!("staged/{}", digest_of(path.as_bytes())))
}

pub(super) fn replaced(id: &str, path: &str) -> String {
    own(&format!("replaced/{id}/{path}"))
}

pub(super) fn adopted() -> String {
    own("adopted")
}

pub(super) fn clear_staged(files: &VolumeFiles) -> io::Result<()> {
    files.remove_all(&own("staged"))
}

pub(super) fn expire_replaced(files: &VolumeFiles) -> io::Result<()> {
    for name in files.names(&own("replaced"))? {
        let path = own(&format!("replaced/{name}"));
        let age = files.metadata(&path)?.and_then(|it| it.modified().ok()?.elapsed().ok());
        if age.is_some_and(|age| age > REPLACED_LIFETIME) {
            files.remove_all(&path)?;
        }
    }
    Ok(())
}

fn read<T: DeserializeOwned>(files: &VolumeFiles, path: &str) -> io::Result<Option<T>> {
    let Some(file) = if_found(files.open_file(path))? else { return Ok(None) };
    let text = io::read_to_string(file.take(Manifest::BYTES_MAX as u64))?;
    serde_json::from_str(&text).map_err(|error| io::Error::other(format!("read {path}: {error}")))
}

fn write(files: &VolumeFiles, path: &str, value: &impl Serialize) -> io::Result<()> {
    let temporary = own("new.json");
    files.remove_all(&temporary)?;
    let mut file = File::create_new(files.make_place(&temporary)?)?;
    file.write_all(&serde_json::to_vec(value)?)?;
    file.sync_all()?;
    files.rename(&temporary, path)?;
    files.open_directory(LEDGER_DIRECTORY)?.sync_all()
}

impl Ledger {
    pub(super) fn exists(files: &VolumeFiles) -> io::Result<bool> {
        Ok(files.metadata(&own("ledger.json"))?.is_some())
    }

    pub(super) fn read(files: &VolumeFiles) -> io::Result<Self> {
        Ok(read(files, &own("ledger.json"))?.unwrap_or_default())
    }

    pub(super) fn save(&self, files: &VolumeFiles) -> io::Result<()> {
        write(files, &own("ledger.json"), self)
    }

    pub(super) fn manifest(&self, files: &VolumeFiles, id: &str) -> io::Result<Option<Manifest>> {
        if !self.history.iter().any(|known| known == id) {
            return Ok(None);
        }
        let manifest: Manifest = read(files, &manifest_path(id))?.ok_or_else(|| {
            io::Error::other(format!("{} is missing from the volume", manifest_path(id)))
        })?;
        manifest.validate()?;
        Ok(Some(manifest))
    }

    /// The digest of the current manifest.
    pub(super) fn digest(&self, files: &VolumeFiles) -> io::Result<Option<String>> {
        if !self.history.contains(&self.id) {
            return Ok(None);
        }
        Manifest::digest_of_json(&mut files.open_file(&manifest_path(&self.id))?).map(Some)
    }

    pub(super) fn add_manifest(
        &mut self,
        files: &VolumeFiles,
        id: &str,
        manifest: &Manifest,
    ) -> io::Result<()> {
        write(files, &manifest_path(id), manifest)?;
        self.history.retain(|known| known != id);
        self.history.push(id.to_owned());
        // Keep the initial manifest, which has no ID. Without it, a rollback assumes no files.
        let oldest = self.history.iter().position(|known| !known.is_empty());
        if let Some(oldest) = oldest.filter(|_| self.history.len() > HISTORY_MAX + 1) {
            self.history.remove(oldest);
        }
        Ok(())
    }

    /// Deletes what no rollback needs any more.
    pub(super) fn prune(&self, files: &VolumeFiles) -> io::Result<()> {
        let mut unused = BTreeSet::new();
        for directory in ["manifests", "versions"].map(own) {
            unused
                .extend(files.names(&directory)?.iter().map(|name| format!("{directory}/{name}")));
        }
        for id in &self.history {
            unused.remove(&manifest_path(id));
            for entry in self.manifest(files, id)?.unwrap_or_default().0.values() {
                if let Content::File { digest, .. } = &entry.content {
                    unused.remove(&earlier_version(digest));
                }
            }
        }
        unused.iter().try_for_each(|path| files.remove_all(path))?;
        clear_staged(files)
    }
}
