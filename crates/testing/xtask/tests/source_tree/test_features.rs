//! Checks that the product uses no API that exists only with the features of tests, since CI
//! compiles it with those. `cargo xtask lint features` rejects any other test-only feature.

use crate::tree::{non_test_code, product_sources};

/// The functions that `test-util` adds to `tokio::time`, as of tokio 1.54.
const TOKIO_TIME_FUNCTIONS: [&str; 3] = ["advance", "pause", "resume"];
/// The other test-only items.
const NAMES: [&str; 3] = ["FakeIssuer", "fake_issuer", "start_paused"];
/// The only code of the product that depends on a feature: these items, after this attribute.
const GATED_ITEMS: [&str; 2] = ["mod fake_issuer;", "pub use fake_issuer::FakeIssuer;"];
const GATE: &str = r#"#[cfg(any(test, feature = "fake-issuer"))]"#;

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|letter: char| !letter.is_alphanumeric() && letter != '_')
}

/// The name at the start of some code, or the list of names in braces.
fn leading_names(code: &str) -> Option<&str> {
    if code.starts_with('{') { code.split('}').next() } else { words(code).next() }
}

fn test_only_item(code: &str) -> Option<&str> {
    let mut of_time = code.split("time::").skip(1).filter_map(leading_names).flat_map(words);
    let function = of_time.find(|word| TOKIO_TIME_FUNCTIONS.contains(word));

    function.or_else(|| words(code).find(|word| NAMES.contains(word)))
}

#[test]
fn the_product_needs_no_feature_of_the_tests() {
    let mut files = product_sources();
    files.retain(|file| !file.ends_with("state/oidc/src/fake_issuer.rs"));

    for file in files {
        let (mut code, path) = (non_test_code(&file), file.display());
        for item in GATED_ITEMS {
            code = code.replace(&format!("{GATE}\n{item}"), "");
        }

        assert!(!code.contains("feature = \""), "{path}: CI compiles only one set of features");
        assert_eq!(test_only_item(&code), None, "{path}: this exists only in tests");
    }
}

#[test]
fn an_item_is_found_by_its_path_and_in_a_list_of_imports() {
    for (code, expected) in [
        ("tokio::time::pause();", Some("pause")),
        ("use tokio::time::{Instant,\n advance};", Some("advance")),
        ("Builder::new().start_paused(true)", Some("start_paused")),
        ("tokio::time::sleep(pause).await; buffer.advance(1);", None),
        ("fn wait(since: tokio::time::Instant, pause: Duration) {}", None),
    ] {
        assert_eq!(test_only_item(code), expected, "{code}");
    }
}
