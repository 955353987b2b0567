//! Checks that crates use only their own plane and lower ones, and that each plane's README lists
//! its crates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::tree::{crate_dirs, direct_dependencies, root};

/// The lowest comes first. No plane of the product uses `testing`, except in its tests.
const PLANES: [&str; 9] =
    ["common", "core", "state", "control", "node", "jobs", "api", "app", "testing"];

fn name_of(dir: &Path) -> &str {
    dir.file_name().unwrap().to_str().unwrap()
}

/// The position in [`PLANES`] of each package.
fn planes_by_package() -> BTreeMap<String, usize> {
    let plane_of = |dir: &Path| {
        let manifest = fs::read_to_string(dir.join("Cargo.toml")).unwrap();
        let package = manifest.split_once("name = \"").unwrap().1.split_once('"').unwrap().0;
        let plane = PLANES.iter().position(|plane| *plane == name_of(dir.parent().unwrap()));
        (package.to_owned(), plane.unwrap_or_else(|| panic!("{dir:?} is in no known plane")))
    };
    crate_dirs().iter().map(|dir| plane_of(dir)).collect()
}

#[test]
fn no_crate_uses_a_higher_plane() {
    let (planes, mut count) = (planes_by_package(), 0);
    for (package, dependencies) in direct_dependencies() {
        for (dependency, plane) in dependencies.iter().filter_map(|one| planes.get_key_value(one)) {
            let (own, used) = (PLANES[planes[&package]], PLANES[*plane]);
            assert!(*plane <= planes[&package], "{package} in {own} uses {dependency} in {used}");
            count += 1;
        }
    }
    assert!(count > 0, "this test does not find the dependencies");
}

/// The client builds for other systems, and leaves the meaning of files to the manager.
#[test]
fn the_client_uses_only_the_model_and_small_libraries() {
    let (planes, dependencies) = (planes_by_package(), direct_dependencies());
    let allowed = [
        "acme-state",
        "admin-types",
        "backup-types",
        "build-wire",
        "codec",
        "database-engines",
        "failover",
        "model",
        "replication",
        "stack-edits",
        "stack-types",
    ];

    let mut unchecked = vec!["pontoon-client"];
    while let Some(package) = unchecked.pop() {
        for dependency in &dependencies[package] {
            let Some(name) = dependency.strip_prefix("pontoon-") else { continue };
            let is_allowed = PLANES[planes[dependency]] == "common" || allowed.contains(&name);
            assert!(is_allowed, "the client uses {dependency}, through {package}");
            unchecked.push(dependency);
        }
    }
}

/// A README has a row such as `| [store](store) | … |` for each crate.
#[test]
fn each_readme_lists_the_crates_of_its_plane() {
    let crates = crate_dirs();
    for plane in PLANES {
        let dir = root().join("crates").join(plane);
        let readme = fs::read_to_string(dir.join("README.md")).unwrap();
        let rows = readme.lines().filter_map(|line| line.strip_prefix("| [")?.split_once(']'));
        let listed: BTreeSet<&str> = rows.map(|(name, _)| name).collect();
        let present = crates.iter().filter(|one| one.starts_with(&dir)).map(|one| name_of(one));
        assert_eq!(
            listed,
            present.collect(),
            "the crates in crates/{plane}/README.md, and beside it"
        );
    }
}
