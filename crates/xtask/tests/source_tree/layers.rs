//! Checks that the layer table in ARCHITECTURE.md matches the manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use crate::tree::{direct_dependencies, root};

/// The workspace's crates by name, with the crates of the workspace that each depends on.
/// Dev-dependencies are left out, because a test may use a higher layer.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let packages = direct_dependencies();
    let short_name = |name: &String| name.trim_start_matches("pontoon-").to_owned();
    packages
        .iter()
        .map(|(name, dependencies)| {
            let ours = dependencies.iter().filter(|name| packages.contains_key(*name));
            (short_name(name), ours.map(short_name).collect())
        })
        .collect()
}

/// A crate in the layer table of ARCHITECTURE.md.
struct LayerEntry {
    layer: u32,
    depends_on: BTreeSet<String>,
}

/// The layer table by crate. It has lines such as `` | 2 | `machine` | local machines | `files` |
/// `` with the layer, the crate, what it is, and what it depends on.
fn layer_table() -> BTreeMap<String, LayerEntry> {
    let text = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let mut table = BTreeMap::new();
    for line in text.lines() {
        let cells: Vec<&str> = line.trim().trim_matches('|').split('|').map(str::trim).collect();
        let [layer, name, _, depends_on] = cells.as_slice() else { continue };
        // The headings and other tables have no number there.
        let Ok(layer) = layer.parse() else { continue };
        let no_dependency = "–";
        let depends_on = depends_on
            .split_whitespace()
            .filter(|word| *word != no_dependency)
            .map(|word| word.trim_matches('`').to_owned())
            .collect();
        table.insert(name.trim_matches('`').to_owned(), LayerEntry { layer, depends_on });
    }
    table
}

#[test]
fn the_layer_table_matches_the_manifests() {
    let table = layer_table();
    let manifests = dependencies();
    assert_eq!(
        table.keys().collect::<Vec<_>>(),
        manifests.keys().collect::<Vec<_>>(),
        "crates in ARCHITECTURE.md and in crates/"
    );
    for (name, dependencies) in &manifests {
        let LayerEntry { layer, depends_on } = &table[name];
        assert_eq!(
            depends_on, dependencies,
            "{name}: dependencies in ARCHITECTURE.md and in Cargo.toml"
        );
        for dependency in dependencies {
            assert!(
                table[dependency].layer < *layer,
                "{name} (layer {layer}) depends on {dependency}, which is not in a lower layer"
            );
        }
    }
}
