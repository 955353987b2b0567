//! Sets a node's membership and store aside, so that others can take their place. Nothing is
//! deleted, and the rest of the data directory stays: volumes, their copies, images and snapshots.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{membership_in, secrets_keys_in, store_in};
use pontoon_files::{spare, sync_dir};

use crate::{LOST_AND_FOUND, io_error, is_empty};

/// Moves them into a new directory that is a data directory itself, and returns it; `None` if there
/// is nothing to move. Durable when this returns. No daemon may use the store. Blocking.
pub fn set_aside(data_dir: &Path) -> Result<Option<PathBuf>, RpcError> {
    if !membership_in(data_dir).exists() && is_empty(&store_in(data_dir)) {
        return Ok(None);
    }
    let name = Timestamp::now().strftime("former-state-%Y%m%dT%H%M%S%.3fZ").to_string();
    let aside = data_dir.join(name);
    move_state(data_dir, &aside).map_err(|e| io_error("move the state to", &aside, &e))?;
    Ok(Some(aside))
}

fn move_state(data_dir: &Path, aside: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(aside)?;
    if secrets_keys_in(data_dir).exists() {
        copy(&secrets_keys_in(data_dir), &secrets_keys_in(aside))?;
    }
    // First: a daemon must not start as the same member with a part of its log.
    if membership_in(data_dir).exists() {
        move_tree(&membership_in(data_dir), &membership_in(aside))?;
        spare::remove(&membership_in(data_dir))?;
    }
    [aside, data_dir].into_iter().try_for_each(sync_dir)?;
    // The directory itself stays, because it may be a mount point.
    let (store, former_store) = (store_in(data_dir), store_in(aside));
    if store.exists() {
        move_content(&store, &former_store)?;
    }
    sync_dir(aside)
}

fn move_content(from: &Path, to: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if name != LOST_AND_FOUND {
            move_tree(&from.join(&name), &to.join(&name))?;
        }
    }
    [to, from].into_iter().try_for_each(sync_dir)
}

/// Renames a file or directory, or copies it from another file system.
fn move_tree(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices && from.is_dir() => {
            move_content(from, to).and_then(|()| fs::remove_dir(from))
        }
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            copy(from, to).and_then(|()| fs::remove_file(from))
        }
        renamed => renamed,
    }
}

/// Copies a file with its mode. Durable when this returns.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    File::open(to)?.sync_all()?;
    to.parent().map_or(Ok(()), sync_dir)
}
