//! Copies the data of stopped containers into a new named volume. The originals stay untouched.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use parking_lot::Mutex;
use pontoon_data_wire::host::{ImportedPath, LABEL_IMPORT, VolumeImport};
use pontoon_files::remove_tree;
use pontoon_mounts::NamedVolumes;
use pontoon_mounts::uploads::ProjectDirectory;
use pontoon_tree::{CopyJob, FileTree, LocalSource, SourceUser, copy_tree, missing_bytes};

use crate::local::LocalVolumes;

/// A new leader repeats a request while the first one may still run.
static IMPORTING: Mutex<()> = Mutex::new(());

pub(super) fn run(import: &VolumeImport, node: &LocalVolumes) -> io::Result<()> {
    let _turn = IMPORTING.lock();
    let named = NamedVolumes::new(&node.agent.config().data_dir);
    let mut labels = import.labels.clone();
    labels.insert(LABEL_IMPORT.to_owned(), import.id.clone());
    let mut volume = named.ensure(&import.volume, &BTreeMap::new(), &labels)?;
    // An earlier takeover was interrupted before it had filled the volume.
    if volume.labels.get(LABEL_IMPORT).is_some_and(|id| *id != import.id)
        && fs::read_dir(&volume.path)?.next().is_none()
    {
        named.remove(&import.volume)?;
        volume = named.ensure(&import.volume, &BTreeMap::new(), &labels)?;
    }
    if volume.labels.get(LABEL_IMPORT) != Some(&import.id) {
        return Err(io::Error::other(format!("the volume {} exists already", import.volume)));
    }
    if fs::read_dir(&volume.path)?.next().is_some() {
        return Ok(());
    }

    let work = volume.path.with_file_name("import");
    if work.exists() {
        remove_tree(&work)?;
    }
    let copied = copy(import, node, &work).and_then(|()| {
        let disk = File::open(&work)?;
        rustix::fs::syncfs(&disk)?;
        fs::rename(work.join("data"), &volume.path)?;
        Ok(rustix::fs::syncfs(&disk)?)
    });
    NamedVolumes::note_change();
    copied.and(remove_tree(&work))
}

fn copy(import: &VolumeImport, node: &LocalVolumes, work: &Path) -> io::Result<()> {
    let ImportedPath { source, top, is_baseline } = &import.path;
    let source = fs::canonicalize(source)?;
    let data = work.join("data");
    let scratch = &work.join("scratch");
    let tree = &data.join(top);
    [&data, scratch].into_iter().try_for_each(fs::create_dir_all)?;

    let metadata = fs::metadata(&source)?;
    if metadata.is_dir() {
        check_no_mounts(&source)?;
        fs::create_dir_all(tree)?;
        let mut source = LocalSource { tree: FileTree::open(&source)?, user: SourceUser::Stopped };
        let job = CopyJob { tree, scratch, basis: None, is_quiesced: true };
        node.check_space(missing_bytes(&mut source, &job)?)?;
        copy_tree(&mut source, &job, &mut |_| Ok(()))?;
    } else {
        node.check_space(metadata.len())?;
        fs::copy(&source, tree)?;
        chown(tree, Some(metadata.uid()), Some(metadata.gid()))?;
    }

    // Without a baseline, as for too many files, every difference counts as a conflict.
    if *is_baseline && let Ok(manifest) = pontoon_uploads::scan(tree, &|_| false) {
        ProjectDirectory::open(&data, top)?.set_baseline(&manifest)?;
    }
    Ok(())
}

pub(super) fn undo(id: &str, node: &LocalVolumes) -> io::Result<()> {
    let _turn = IMPORTING.lock();
    let named = NamedVolumes::new(&node.agent.config().data_dir);
    for volume in named.list()? {
        if volume.labels.get(LABEL_IMPORT).is_some_and(|own| own == id) {
            named.remove(&volume.name)?;
        }
    }
    Ok(())
}

/// A container sees the file systems that are mounted below its directory, and a copy leaves them
/// out.
fn check_no_mounts(source: &Path) -> io::Result<()> {
    let mounts = pontoon_files::mounts::of_process("self")?;
    let mut paths = mounts.iter().map(|mount| mount.mount_point.as_path());
    match paths.find(|path| *path != source && path.starts_with(source)).map(Path::display) {
        Some(path) => Err(io::Error::other(format!(
            "{path} is on a separate file system, so it can't be copied with its parent directory; \
             mount it by its absolute path"
        ))),
        None => Ok(()),
    }
}
