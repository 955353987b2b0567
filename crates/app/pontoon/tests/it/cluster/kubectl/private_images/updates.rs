//! A stack whose tag moves in the registry.

use std::fs;

use serde_json::{Value, json};

use super::{Cluster, REGISTRY_ADDRESS};
use crate::cluster::kubectl::{Kubectl, assert_contains, split_words};
use crate::world::text;

/// Points `team/box:moving` at a manifest that differs from `team/box:1` only in an annotation, and
/// returns its digest.
fn move_tag(kubectl: &Kubectl, release: &str) -> String {
    let root = kubectl.world.machine_dir("a").join("registry/docker/registry/v2");
    let manifests = root.join("repositories/team/box/_manifests");
    let blob = |hex: &str| root.join("blobs/sha256").join(&hex[..2]).join(hex).join("data");
    let original = fs::read_to_string(manifests.join("tags/1/current/link")).unwrap();
    let original = fs::read(blob(original.trim_start_matches("sha256:"))).unwrap();

    let mut manifest: Value = serde_json::from_slice(&original).unwrap();
    manifest["annotations"] = json!({ "release": release });
    let manifest = manifest.to_string();
    let digest = pontoon_image::Digest::of(manifest.as_bytes());
    for (path, content) in [
        (blob(&digest.hex()), manifest),
        (manifests.join("revisions/sha256").join(digest.hex()).join("link"), digest.to_string()),
        (manifests.join("tags/moving/current/link"), digest.to_string()),
    ] {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    digest.to_string()
}

pub(super) fn a_moved_tag_waits_for_an_update(Cluster { kubectl, .. }: &Cluster) {
    let world = &kubectl.world;
    let pontoon = |line: &str| world.json("a", &split_words(&format!("{line} -n moving")));
    let directory = world.machine_dir("a").join("wiki");
    let service = json!({
        "image": format!("{REGISTRY_ADDRESS}/team/box:moving"),
        "command": ["sh", "-c", "trap exit TERM; sleep 1000 & wait"],
        "volumes": ["data:/data"],
        "deploy": {"update_config": {"monitor": "1ms"}},
    });
    fs::create_dir_all(&directory).unwrap();
    let file = json!({"services": {"db": service}, "volumes": {"data": {}}});
    fs::write(directory.join("compose.yaml"), file.to_string()).unwrap();
    kubectl.run("create namespace moving");
    let login = format!("registry login {REGISTRY_ADDRESS} -n moving -u me --password-stdin");
    world.pontoon_with_input("a", &split_words(&login), "open sesame").expect_ok();

    let first = move_tag(kubectl, "1");
    pontoon(&format!("deploy {}", directory.display()));
    let second = move_tag(kubectl, "2");
    assert_contains(&text(&pontoon("env set --stack wiki MODE=b")["images"]["db"]), &first);
    let listed = &pontoon("updates")["stacks"][0]["images"][0];
    assert_eq!([text(&listed["current"]), text(&listed["latest"])], [first, second.clone()]);

    let updated = pontoon("updates apply --stack wiki");
    assert_contains(&text(&updated["images"]["db"]), &second);
    assert_contains(&updated["plan"].to_string(), "tag moving, from digest");
    let copies = kubectl.run("-n moving get stackdeployment wiki-3 -o jsonpath={.status.copies}");
    assert_contains(&copies, "wiki_data");
}
