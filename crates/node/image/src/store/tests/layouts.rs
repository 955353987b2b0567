//! Layouts for backups: pins, verification, repair, and loading past damage.

use super::*;
use crate::manifest::architecture;
use crate::samples::{FOREIGN, index_of};

/// Adds and pins an image whose index lists a missing platform. Also returns its layer blob.
async fn add(store: &ImageStore, tag: &str) -> (PinnedImage, Vec<u8>) {
    let (manifest, mut blobs) = Sample::small(tag).registry_form();
    let (foreign, _) = Sample::foreign(tag).registry_form();
    let index = index_of(&[(FOREIGN, &foreign), (architecture(), &manifest)]);
    blobs.push(manifest);
    let image = store.copy(&name(tag), &ImagePeer::new(index, &blobs)).await.unwrap();
    (store.pin_image(image).await.unwrap(), blobs.remove(0))
}

fn corrupt(directory: &Path, blob: &[u8]) {
    let path = directory.join("blobs/sha256").join(Digest::of(blob).hex());
    fs::write(path, vec![0; blob.len()]).unwrap();
}

#[tokio::test]
async fn a_pinned_image_outlives_its_removal_and_keeps_its_digest() {
    let (Some(from), Some(to)) = (fixture(), fixture()) else { return };
    let (pinned, _) = add(&from.store, "web:1").await;
    let target = pinned.image.target();
    from.store.remove(&name("web:1"), not_mounted).await.unwrap();

    let layout = from.store.lay_out(vec![pinned]).await.unwrap();
    assert_eq!(images_in_layout(layout.path()).unwrap(), [(name("web:1"), target)]);

    let unnamed = to.store.unpack_from_layout(layout.path(), target).await.unwrap();
    to.store.collect_garbage(not_mounted).await.unwrap();
    assert!(unnamed.layers[0].exists() && to.store.list().is_empty());
    drop(unnamed);
    assert_eq!(to.store.collect_garbage(not_mounted).await.unwrap().layers, 1);

    to.store.load_from_layout(layout.path(), target, &name("web:1")).await.unwrap();
    assert_eq!(to.store.get(&name("web:1")).unwrap().target(), target);
}

#[tokio::test]
async fn a_corrupt_image_is_left_out_until_it_is_repaired() {
    let Some(from) = fixture() else { return };
    let (bad, blob) = add(&from.store, "bad:1").await;
    let images = vec![bad, add(&from.store, "good:1").await.0];
    corrupt(&from.path(""), &blob);

    let layout = from.store.lay_out(images.clone()).await.unwrap();
    assert_eq!(layout.left_out[0].reference, name("bad:1"));
    assert_eq!(images_in_layout(layout.path()).unwrap().len(), 1);

    let repair = |content: Vec<u8>| {
        from.store.repair_blob(&layout.damaged_blobs[0], Box::new(Cursor::new(content)))
    };
    repair(vec![0; blob.len()]).await.unwrap_err();
    repair(blob).await.unwrap();
    assert!(from.store.lay_out(images).await.unwrap().left_out.is_empty());
}

#[tokio::test]
async fn a_test_and_a_restore_find_the_same_damage() {
    let (Some(from), Some(to)) = (fixture(), fixture()) else { return };
    let (bad, blob) = add(&from.store, "bad:1").await;
    let images = vec![bad, add(&from.store, "good:1").await.0];
    let layout = from.store.lay_out(images).await.unwrap();
    corrupt(layout.path(), &blob);

    let mut tar = tar::Builder::new(Vec::new());
    tar.sparse(false);
    tar.append_dir_all("images", layout.path()).unwrap();
    let archive = LayoutArchive::read(&mut Cursor::new(tar.into_inner().unwrap())).unwrap();

    for (reference, target) in images_in_layout(layout.path()).unwrap() {
        let is_good = reference == name("good:1");
        let loaded = to.store.load_from_layout(layout.path(), target, &reference).await;
        assert_eq!(loaded.is_err_and(|error| error.is_damaged_layout()), !is_good);
        assert_eq!(archive.has_image(target), is_good);
    }
    assert_eq!(to.store.list().len(), 1);
}

#[tokio::test]
async fn a_corrupt_manifest_can_be_repaired() {
    let Some(from) = fixture() else { return };
    let image = add(&from.store, "web:1").await.0.image;
    let manifest = from.store.export_manifest(&image.reference).await.unwrap();
    corrupt(&from.path(""), &manifest);

    assert_eq!(from.store.damaged_manifests(&image).await.unwrap(), [image.digest]);
    from.store.repair_manifest(image.digest, b"wrong").await.unwrap_err();
    from.store.repair_manifest(image.digest, &manifest).await.unwrap();
    from.store.pin_image(image).await.unwrap();
}
