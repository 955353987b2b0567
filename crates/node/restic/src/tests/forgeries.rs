//! Restores of trees that are written by hand.

use std::fs;
use std::os::unix::fs::MetadataExt;

use rustic_core::Id;
use rustic_core::repofile::SnapshotFile;
use rustix::process::{getgid, getuid};
use serde_json::{Value, json};

use super::Site;
use crate::error::Result;
use crate::index::Index;
use crate::lock::{Access, Lock};
use crate::packer::Packer;
use crate::store::Kind;
use crate::{Reason, Restored};

fn tree(packer: &Packer<'_>, mut nodes: Vec<Value>) -> Id {
    for node in &mut nodes {
        node["mode"] = json!(0o700);
        node["uid"] = json!(getuid().as_raw());
        node["gid"] = json!(getgid().as_raw());
    }
    packer.save_tree(json!({ "nodes": nodes }).to_string().as_bytes()).unwrap()
}

fn directory(packer: &Packer<'_>, name: &str, nodes: Vec<Value>) -> Value {
    json!({ "name": name, "type": "dir", "subtree": tree(packer, nodes) })
}

/// A file that has the inode 7, and another name.
fn file(packer: &Packer<'_>, name: &str, content: &str, year: u32) -> Value {
    let blob = packer.save_data(content.as_bytes()).unwrap()[0].blob();
    let time = format!("{year}-01-01T00:00:00Z");
    json!({ "name": name, "type": "file", "inode": 7, "links": 2, "mtime": time, "content": [blob] })
}

/// Restores a directory with these nodes to `out`.
fn restore(site: &Site, nodes: impl FnOnce(&Packer<'_>) -> Vec<Value>) -> Result<Restored> {
    let (session, index) = (site.session(), Index::default());
    let lock = Lock::acquire(&session, Access::Shared)?;
    let packer = Packer::new(&session, &lock.fence, &index);
    let root = tree(&packer, vec![directory(&packer, "data", nodes(&packer))]);
    packer.finish()?;

    let (id, content) =
        session.encode(&SnapshotFile { tree: root.into(), ..SnapshotFile::default() })?;
    lock.fence.publish(Kind::Snapshot, id, &content)?;
    site.restore_to(id.to_hex().as_str(), "/data", &site.path("out"))
}

#[test]
fn a_file_that_got_the_inode_of_another_keeps_its_content() {
    let site = Site::new();
    let files = [("a", "old", 2020), ("b", "new", 2021), ("c", "new", 2021)];
    restore(&site, |packer| files.map(|(name, text, year)| file(packer, name, text, year)).into())
        .unwrap();

    for (name, content, _) in files {
        assert_eq!(fs::read_to_string(site.path("out").join(name)).unwrap(), content);
    }
    assert_eq!(site.path("out/c").metadata().unwrap().nlink(), 2);
}

#[test]
fn a_bad_name_fails_a_restore() {
    for name in ["../source/file", "..", ""] {
        let site = Site::new();
        let error = restore(&site, |packer| vec![file(packer, name, "text", 2020)]).unwrap_err();
        assert_eq!(error.reason, Reason::Damaged, "{name}");
        assert!(!site.path("out").exists());
    }
}

#[test]
fn a_restore_writes_through_no_symlink() {
    let site = Site::new();
    let link = json!({ "name": "a", "type": "symlink", "linktarget": "../source" });
    let restored = restore(&site, |packer| {
        vec![link, directory(packer, "a", vec![file(packer, "file", "text", 2020)])]
    });
    assert_eq!(restored.unwrap_err().reason, Reason::Local);
    assert_eq!(fs::read_dir(site.path("source")).unwrap().count(), 0);
}
