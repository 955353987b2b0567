//! Checks that the manual's lists of metrics and labels match the code.

use std::collections::BTreeSet;
use std::fs;

use crate::tree::{non_test_code, product_sources, root};

/// What a reference page has in backquotes, if it starts with `prefix`.
fn quoted(page: &str, prefix: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join("docs/reference").join(page)).unwrap();
    let all = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    all.filter(|name| name.starts_with(prefix)).map(str::to_owned).collect()
}

/// `a_{b,c}` stands for `a_b` and `a_c`.
fn expand(pattern: &str) -> Vec<String> {
    let Some((before, rest)) = pattern.split_once('{') else { return vec![pattern.to_owned()] };
    let (choices, after) = rest.split_once('}').unwrap();
    choices.split(',').map(|choice| format!("{before}{choice}{after}")).collect()
}

#[test]
fn every_metric_is_listed() {
    let patterns = quoted("metrics.md", "pontoon_");
    let listed = BTreeSet::from_iter(patterns.iter().flat_map(|pattern| expand(pattern)));
    let mut defined = BTreeSet::new();
    for file in product_sources() {
        let code = non_test_code(&file);
        if code.contains("pontoon_metrics") {
            let names = code.split('"').filter(|text| text.starts_with("pontoon_"));
            // Names that are put together with `format!` can't be checked.
            let is_whole = |name: &&str| name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
            defined.extend(names.filter(is_whole).map(str::to_owned));
        }
    }
    assert!(!defined.is_empty(), "this test no longer finds the metrics");
    let missing = Vec::from_iter(defined.difference(&listed));
    assert!(missing.is_empty(), "add these to docs/reference/metrics.md: {missing:?}");
}

#[test]
fn every_listed_label_exists() {
    let code = String::from_iter(product_sources().iter().map(|file| non_test_code(file)));
    let mut labels = quoted("settings.md", "pontoon.");
    assert!(!labels.is_empty(), "this test no longer finds the labels");
    labels.retain(|label| label != "pontoon.io" && !code.contains(&format!("\"{label}\"")));
    assert!(labels.is_empty(), "docs/reference/settings.md has unknown labels: {labels:?}");
}
