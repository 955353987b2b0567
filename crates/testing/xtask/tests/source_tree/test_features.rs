//! Checks that the product uses nothing that exists only with the features of tests, since CI
//! compiles it with those. `cargo xtask lint features` keeps their list complete.

use crate::tree::{non_test_code, product_sources, root};

/// The functions that `test-util` adds to `tokio::time`.
const OF_TOKIO_TIME: [&str; 3] = ["advance", "pause", "resume"];
/// The other items.
const NAMES: [&str; 2] = ["FakeIssuer", "start_paused"];
/// The files that declare such an item for tests.
const HOMES: [&str; 2] = ["state/oidc/src/fake_issuer.rs", "state/oidc/src/lib.rs"];

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|letter: char| !letter.is_alphanumeric() && letter != '_')
}

fn item_for_tests(code: &str) -> Option<&str> {
    // A path ends with its call, and a list of imports with its brace.
    let paths = code.split("time::").skip(1).filter_map(|rest| rest.split(['(', ';', '}']).next());
    let of_time = paths.flat_map(words).find(|word| OF_TOKIO_TIME.contains(word));

    of_time.or_else(|| words(code).find(|word| NAMES.contains(word)))
}

#[test]
fn the_product_needs_no_feature_of_the_tests() {
    let crates = root().join("crates");
    let mut files = product_sources();
    files.retain(|file| HOMES.iter().all(|home| *file != crates.join(home)));

    for file in files {
        assert_eq!(item_for_tests(&non_test_code(&file)), None, "in {}", file.display());
    }
}

#[test]
fn an_item_is_found_by_its_path_and_in_a_list_of_imports() {
    for (code, expected) in [
        ("tokio::time::pause();", Some("pause")),
        ("use tokio::time::{Instant,\n advance};", Some("advance")),
        ("Builder::new().start_paused(true)", Some("start_paused")),
        ("tokio::time::sleep(pause).await; buffer.advance(1);", None),
    ] {
        assert_eq!(item_for_tests(code), expected, "{code}");
    }
}
