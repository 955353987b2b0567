//! Fuzzes what a registry sends. An input is an index or a manifest, and then a line with a
//! configuration.

use pontoon_test_support::fuzz_target;
use serde_json::json;

use super::{Index, MANIFEST_TYPE, Manifest, TargetPlatform, parse_config};
use crate::digest::Digest;

fuzz_target!(image_manifests, seeds());

fn seeds() -> Vec<Vec<u8>> {
    let digest = Digest::of(b"");
    let blob = json!({"digest": digest, "size": 1});
    let platform = json!({"os": "linux", "architecture": "amd64", "variant": "v1"});
    let entry = json!({"digest": digest, "size": 1, "platform": platform, "annotations": {}});
    let config = json!({
        "os": "linux", "architecture": "arm64", "created": "", "rootfs": {"diff_ids": [digest]},
        "config": {
            "User": null, "Env": ["A=1"], "ExposedPorts": {"80/tcp": {}}, "Volumes": {"/a": {}},
            "Labels": {"a": "b"}, "Shell": 1, "Healthcheck": {"Test": ["NONE"], "Interval": 1},
        },
    });
    vec![
        json!({"manifests": [blob, entry]}).to_string().into(),
        format!("{}\n{config}", json!({"config": blob, "layers": [blob]})).into(),
    ]
}

fn image_manifests(input: &[u8]) -> bool {
    let end = input.iter().position(|byte| *byte == b'\n').unwrap_or(input.len());
    let (document, config) = input.split_at(end);
    if let Ok(Some(index)) = Index::parse(document) {
        let Some(selected) = index.select() else { return false };
        assert_eq!(index.native_first()[0].digest, selected.digest, "{}", index.platforms());
        return true;
    }

    let Ok(manifest) = Manifest::parse(document) else { return false };
    let layers = Vec::from_iter(manifest.layers.iter().map(|layer| (*layer, MANIFEST_TYPE)));
    let rebuilt = Manifest::parse(&Manifest::build(&manifest.config, &layers)).unwrap();
    assert_eq!(rebuilt.blobs(), manifest.blobs());

    if let Ok(target) = TargetPlatform::of(config) {
        assert!(!target.runs_here() || target.platform().starts_with("linux/"));
    }
    parse_config(config, &manifest).is_ok()
}
