//! Runs the unit tests of the Python scripts that make a release.

use std::path::Path;
use std::process::Command;

use crate::harness::{require, tests};
use crate::world::CommandOutput;

tests![
    functions_are_linked_in_the_order_of_use,
    profiles_guide_the_compiler,
    benchmarks_of_one_build_are_published,
];

fn functions_are_linked_in_the_order_of_use() {
    run_unit_tests("packaging/order/test_link.py");
}

fn profiles_guide_the_compiler() {
    run_unit_tests("packaging/order/test_train.py");
}

fn benchmarks_of_one_build_are_published() {
    run_unit_tests("bench/parts/test_publishing.py");
}

fn run_unit_tests(file: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(file);
    let output = Command::new(require("python3")).arg("-B").arg(file).output().unwrap();
    CommandOutput::from(output).expect_ok();
}
