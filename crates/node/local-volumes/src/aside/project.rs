//! The layout of a project volume, which a rebuild from a dump must create again.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use pontoon_mounts::uploads::{LEDGER_DIRECTORY, ProjectDirectory};
use serde::{Deserialize, Serialize};

/// The file with the record of uploads, beside the recipe.
const RECORD_FILE: &str = "uploads.json";

/// The directory or file that containers mount. Backups hold this, so fields can only be added.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ProjectTop {
    name: String,
    is_file: bool,
}

impl ProjectTop {
    /// Saves a volume's record of uploads in a recipe's directory. `None` for other volumes.
    pub(super) fn save(volume: &Path, subpath: &str, recipe: &Path) -> io::Result<Option<Self>> {
        if subpath.is_empty() || !volume.join(LEDGER_DIRECTORY).exists() {
            return Ok(None);
        }
        let record = ProjectDirectory::open(volume, subpath)?.record()?;
        fs::write(recipe.join(RECORD_FILE), serde_json::to_vec(&record)?)?;
        Ok(Some(Self { name: subpath.to_owned(), is_file: volume.join(subpath).is_file() }))
    }

    /// Creates it in an empty volume, and returns its path.
    pub(super) fn create(&self, volume: &Path) -> io::Result<PathBuf> {
        let path = volume.join(Path::new(&self.name).file_name().unwrap_or_default());
        match self.is_file {
            true => drop(File::create(&path)?),
            false => fs::create_dir_all(&path)?,
        }
        Ok(path)
    }

    pub(super) fn restore_record(&self, volume: &Path, recipe: &Path) -> io::Result<()> {
        let record = serde_json::from_slice(&fs::read(recipe.join(RECORD_FILE))?)?;
        ProjectDirectory::open(volume, &self.name)?.restore_record(record)
    }
}
