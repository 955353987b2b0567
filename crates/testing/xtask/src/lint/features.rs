//! Checks that the product, the tests of one crate and all tests enable the same features, so that
//! one build stands for all three.

// These commands share one build of the dependencies. If your tests need an extra Cargo feature,
// also add it to the `features` crate (`crates/testing/features/Cargo.toml`), or `cargo xtask lint
// features` will fail.
//
// That lint also fails if a production dependency has a feature that only tests enable. Either
// enable the feature in production too, or add it to `ONLY_IN_TESTS`
// (`crates/testing/xtask/src/lint/features.rs`) and list the items it provides in
// `test_features.rs` (`crates/testing/xtask/tests/source_tree/test_features.rs`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use crate::command::CommandExt;
use crate::workspace::{FEATURES_PACKAGE, Workspace};

/// The features that only tests enable in the packages of the product. `test_features.rs`, a check
/// of the source tree, keeps the product from using their API.
const ONLY_IN_TESTS: [&str; 7] = [
    "pontoon-oidc/fake-issuer",
    // proptest needs all Unicode tables, which add no API.
    "regex-syntax/default",
    "regex-syntax/unicode",
    "regex-syntax/unicode-age",
    "regex-syntax/unicode-bool",
    "regex-syntax/unicode-segment",
    "tokio/test-util",
];

pub(super) fn check(workspace: &Workspace) -> Result<()> {
    check_single_crates(workspace)?;
    check_product(workspace)
}

fn check_single_crates(workspace: &Workspace) -> Result<()> {
    let all = packages_with_features(workspace, &["--workspace"])?;
    let named = packages_with_features(workspace, &[&format!("--package={FEATURES_PACKAGE}")])?;

    let incomplete: Vec<&str> = named.difference(&all).map(String::as_str).collect();
    ensure!(
        incomplete.is_empty(),
        "some crate turns on further features of these packages; add those to \
         crates/testing/features/Cargo.toml:\n{}",
        incomplete.join("\n")
    );
    Ok(())
}

fn check_product(workspace: &Workspace) -> Result<()> {
    // Without macros and build scripts, each package is built once.
    let product = packages_with_features(workspace, &["--edges=normal,no-proc-macro"])?;
    let tests =
        packages_with_features(workspace, &["--edges=normal,dev,no-proc-macro", "--workspace"])?;

    let added = added_features(&product, &tests);
    ensure!(
        BTreeSet::from_iter(added.iter().map(String::as_str)) == BTreeSet::from(ONLY_IN_TESTS),
        "only tests enable these features, so they may pass although the product does not compile; \
         the list must be that of ONLY_IN_TESTS in {}:\n{}",
        file!(),
        added.join("\n")
    );
    Ok(())
}

/// A line for each package, as `PACKAGE|FEATURES`.
fn packages_with_features(workspace: &Workspace, selection: &[&str]) -> Result<BTreeSet<String>> {
    let args = ["tree", "--locked", "--color=never", "--prefix=none", "--format={p}|{f}"];
    let tree = workspace.command("cargo").args(args).args(selection).read()?;

    // The mark says that a package was listed before.
    Ok(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

/// The features that the tests add to the packages of the product, as `PACKAGE/FEATURE`.
fn added_features(product: &BTreeSet<String>, tests: &BTreeSet<String>) -> Vec<String> {
    let product: BTreeMap<_, _> = product.iter().filter_map(|line| line.rsplit_once('|')).collect();
    let mut added = Vec::new();

    for (package, features) in tests.iter().filter_map(|line| line.rsplit_once('|')) {
        let Some(own) = product.get(package) else { continue };
        let name = package.split(' ').next().unwrap_or_default();
        let is_added = |feature: &&str| own.split(',').all(|own_feature| own_feature != *feature);

        let extra = features.split_terminator(',').filter(is_added);
        added.extend(extra.map(|feature| format!("{name}/{feature}")));
    }
    added
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_extra_features_of_the_same_packages_are_added() {
        let [product, tests] = ["a v1|std\nb v1|\nb v2|x", "a v1|rc,std\nb v1|x\nb v2|x\nc v1|std"]
            .map(|tree| tree.lines().map(str::to_owned).collect());

        assert_eq!(added_features(&product, &tests), ["a/rc", "b/x"]);
        assert!(added_features(&product, &product).is_empty());
    }
}
