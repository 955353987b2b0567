//! Index files and packs that lie. Whoever may save a backup can add them.

use std::sync::atomic::{AtomicBool, Ordering};

use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde_json::{Value, json};

use super::faults::site_with_garbage;
use super::samples::noise;
use super::{Request, Site};
use crate::cipher::hash;
use crate::index::{Index, IndexFile, IndexedPack};
use crate::lock::{Access, Lock};
use crate::packer::Packer;
use crate::protocol::Task;
use crate::session::Damage;
use crate::store::Kind;
use crate::{Pruned, Reason};

pub(super) type Forgery = fn(&Site);

pub(super) const FORGERIES: [(&str, Forgery); 10] = [
    ("false copies", |site| add_false_copies(site, 0)),
    ("longer false copies", |site| add_false_copies(site, 1)),
    ("empty lists", |site| add_changed(site, |pack| pack.blobs.clear())),
    ("other offsets", |site| {
        add_changed(site, |pack| pack.blobs.iter_mut().for_each(|blob| blob.offset /= 2));
    }),
    ("other kinds", |site| {
        add_changed(site, |pack| pack.blobs.iter_mut().for_each(|blob| blob.kind = BlobType::Tree));
    }),
    ("missing packs", |site| add_changed(site, |pack| pack.id = hash(pack.id.to_hex().as_bytes()))),
    ("supersedes", |site| add_index(site, &json!({"supersedes": index(site).0, "packs": []}))),
    ("to delete", |site| add_index(site, &json!({"packs": [], "packs_to_delete": index(site).1}))),
    ("malformed", |site| add_index(site, &json!({"packs": 7}))),
    ("undecryptable", |site| {
        let content = noise(1, 100);
        site.session().store.write(Kind::Index, hash(&content), &content.into()).unwrap();
    }),
];

/// The ids of the index files, and their packs.
fn index(site: &Site) -> (Vec<Id>, Vec<IndexedPack>) {
    let (mut files, mut packs) = (Vec::new(), Vec::new());
    let add = |id, file: IndexFile| {
        files.push(id);
        packs.extend(file.packs.unwrap_or_default());
    };
    site.session().load_all(Kind::Index, Damage::Find, add).unwrap();
    (files, packs)
}

fn add_index(site: &Site, file: &Value) {
    let session = site.session();
    let (id, content) = session.encode(file).unwrap();
    session.store.write(Kind::Index, id, &content).unwrap();
}

fn add_changed(site: &Site, change: fn(&mut IndexedPack)) {
    let (_, mut packs) = index(site);
    packs.iter_mut().for_each(change);
    add_index(site, &json!({ "packs": packs }));
}

/// Gives each blob a well-formed pack with other content. A prune prefers such a pack, because
/// nothing in it is unused.
fn add_false_copies(site: &Site, extra_bytes: usize) {
    let (session, empty) = (site.session(), Index::default());
    let lock = Lock::acquire(&session, Access::Shared).unwrap();
    let packer = Packer::new(&session, &lock.fence, &empty);
    for blob in index(site).1.into_iter().flat_map(|pack| pack.blobs) {
        let length = blob.uncompressed_length.unwrap().get() as usize + extra_bytes;
        packer.save(blob.kind, blob.id, &noise(999, length)).unwrap();
        packer.finish().unwrap();
    }
}

#[test]
fn no_index_file_costs_an_earlier_snapshot() {
    let (original, snapshot) = site_with_garbage();
    for (name, forge) in FORGERIES {
        let site = original.copy();
        forge(&site);
        assert_eq!(site.restored(&snapshot), original.source(), "{name}");

        for task in [Task::PruneInPlace, Task::Prune] {
            let refusal = site.run::<Pruned>(task).err();
            assert!(refusal.is_none_or(|error| error.reason == Reason::Damaged), "{name}");
            assert_eq!(site.restored(&snapshot), original.source(), "{name}");
        }

        assert_eq!(site.repair(), [], "{name}");
        assert!(site.run::<Pruned>(Task::Prune).unwrap().size < 320_000, "{name}");
        assert_eq!(site.restored(&snapshot), original.source(), "{name}");
        site.assert_sound();
    }
}

#[test]
fn an_index_file_that_arrives_during_a_prune_changes_nothing() {
    let (site, snapshot) = site_with_garbage();
    let (node, has_forged) = (site.clone(), AtomicBool::new(false));
    let forge = move |request, path: &str| {
        let is_due = request == Request::Look && path.starts_with("data/");
        if is_due && !has_forged.swap(true, Ordering::SeqCst) {
            add_changed(&node, |pack| pack.blobs.clear());
        }
        Ok(())
    };

    assert!(site.run_hooked::<Pruned>(&Task::Prune, forge).unwrap().freed > 0);
    assert_eq!(site.restored(&snapshot), site.source());
    assert!(site.check().is_err());
    assert_eq!(site.repair(), []);
    site.assert_sound();
}
