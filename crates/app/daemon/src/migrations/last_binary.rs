//! Tells whether an older release has run last, as after an upgrade or a rollback.

use std::fs;
use std::path::Path;

use serde::Deserialize;

/// Each binary replaces this file at its first start. Older releases wrote no version into it.
pub(super) const FILE: &str = "images/builtin.json";

#[derive(Deserialize)]
struct LastBinary {
    version: Option<String>,
}

pub(super) fn was_older(data_dir: &Path) -> bool {
    let bytes = fs::read(data_dir.join(FILE)).unwrap_or_default();
    serde_json::from_slice::<LastBinary>(&bytes).is_ok_and(|last| last.version.is_none())
}
