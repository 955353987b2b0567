//! Damaged files in the store are rebuilt.

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use super::*;

#[tokio::test]
async fn a_damaged_index_loses_no_image() {
    let Some(fixture) = fixture() else { return };
    fixture.load(Sample::small("1").docker_archive("web:1")).await.unwrap();
    fs::write(fixture.path("images.json"), "").unwrap();
    let fixture = fixture.reopen();
    let digest = fixture.store.get(&name("web:1")).unwrap().digest;
    assert!(!fixture.store.has_lost_names());

    for file in ["images.json", ".images.json.spare"] {
        fs::write(fixture.path(file), "").unwrap();
    }
    let fixture = fixture.reopen();
    assert!(fixture.store.has_lost_names());
    fixture.store.collect_garbage(not_mounted).await.unwrap();
    assert!(fixture.store.images()[0].reference.to_string().starts_with("recovered:"));
    fixture.store.restore_name(&name("web:1"), digest).await.unwrap();
    let names: Vec<_> = fixture.store.list().into_iter().map(|image| image.reference).collect();
    assert_eq!(names, [name("web:1")]);
}

#[tokio::test]
async fn a_layer_is_only_replaced_if_its_files_are_damaged() {
    let Some(fixture) = fixture() else { return };
    fixture.load(Sample::small("1").docker_archive("web:1")).await.unwrap();
    let layer = fixture.store.get(&name("web:1")).unwrap().layers[0].clone();
    let inode = fs::metadata(&layer).unwrap().ino();
    let deadline = Instant::now() + Duration::from_secs(3600);

    fs::write(layer.with_file_name("layer.json"), "").unwrap();
    let fixture = fixture.reopen();
    fixture.store.repair_layers(deadline).await.unwrap();
    assert!(fixture.store.get(&name("web:1")).is_some());
    assert_eq!(fs::metadata(&layer).unwrap().ino(), inode);

    fs::remove_dir_all(&layer).unwrap();
    fs::create_dir(&layer).unwrap();
    fixture.store.repair_layers(deadline).await.unwrap();
    assert!(fs::read_dir(&layer).unwrap().next().is_some());
}
