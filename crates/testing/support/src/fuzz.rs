//! Fuzz targets. A target is a function that takes any bytes, panics if the code under test is
//! wrong, and returns whether that code accepted the input.
//!
//! An ordinary test run gives it only its seeds. `cargo xtask fuzz` builds the same test with
//! coverage counters and libFuzzer, so a target can use the private items of its crate.

// Parsers that read untrusted input have fuzz targets. If you change one of these parsers, run its
// target:
//
//     cargo xtask fuzz  # every target, for ten minutes each
//     cargo xtask fuzz compose recipes --seconds 60  # an unknown name prints the list
//
// You need `g++`. The command downloads libFuzzer from Debian and only instruments the target's own
// crate. It prints the path of any input that panics, overflows a 2 MiB stack, runs for a minute or
// uses 2 GiB of memory. Fix the bug, then add a minimized input to the target's seeds. CI runs the
// seeds as unit tests, but doesn't fuzz.
//
// To add a target, create a test module next to the parser and call `fuzz_target!`
// (`crates/testing/support/src/fuzz.rs`). Assert a property if you can. For example, the proxy
// target (`crates/node/proxy/src/edge/requests/fuzz.rs`) checks that hyper finds the same request
// boundaries.

use std::ffi::{CString, c_char, c_int};
use std::sync::OnceLock;
use std::{env, fs, slice};

pub type Target = fn(&[u8]) -> bool;

/// Separates the files of one input.
const FILE_SEPARATOR: &str = "\n=== ";

/// Makes a function of this module a fuzz target. `$seeds` is a `Vec<Vec<u8>>` with valid inputs,
/// and with each input that has once failed.
#[macro_export]
macro_rules! fuzz_target {
    ($name:ident, $seeds:expr) => {
        #[test]
        fn fuzz_target() {
            // The condition is a constant, so other builds link without libFuzzer.
            if const { option_env!("PONTOON_FUZZED_PACKAGE").is_some() } {
                $crate::fuzz::explore(stringify!($name), $name, &$seeds);
            } else {
                $crate::fuzz::replay($name, &$seeds);
            }
        }
    };
}

/// Runs a target on its seeds.
///
/// # Panics
/// If the target panics, or accepts no seed: it would then test only a refusal.
pub fn replay(target: Target, seeds: &[Vec<u8>]) {
    let accepted = seeds.iter().filter(|seed| target(seed)).count();
    assert!(accepted > 0, "the target accepts none of its seeds");
}

/// Hands the process over to libFuzzer, if `PONTOON_FUZZ_COMMAND` has this name and then its
/// options. The corpus is the directory `corpus`.
///
/// # Panics
/// If the seeds cannot be saved.
#[inline]
#[expect(unsafe_code, reason = "libFuzzer has a C interface")]
pub fn explore(name: &str, target: Target, seeds: &[Vec<u8>]) {
    static TARGET: OnceLock<Target> = OnceLock::new();

    unsafe extern "C" {
        fn LLVMFuzzerRunDriver(
            argc: *mut c_int,
            argv: *mut *mut *mut c_char,
            run: unsafe extern "C" fn(*const u8, usize) -> c_int,
        ) -> c_int;
    }

    /// A panic cannot leave this function and aborts the process, which libFuzzer reports.
    unsafe extern "C" fn run(bytes: *const u8, length: usize) -> c_int {
        // SAFETY: libFuzzer passes an allocation of this length, which it keeps during the call.
        let input = unsafe { slice::from_raw_parts(bytes, length) };
        TARGET.get().expect("it is set before libFuzzer starts")(input);
        0
    }

    let command = env::var("PONTOON_FUZZ_COMMAND").unwrap_or_default();
    if command.split(' ').next() != Some(name) {
        return;
    }
    TARGET.get_or_init(|| target);
    for (number, seed) in seeds.iter().enumerate() {
        fs::write(format!("corpus/seed-{number}"), seed).expect("the corpus is writable");
    }

    let to_c = |word| CString::new(word).expect("a variable has no zero byte").into_raw();
    let mut words = Vec::from_iter(command.split(' ').chain(["corpus"]).map(to_c));
    let (mut argc, mut argv) = (words.len() as c_int, words.as_mut_ptr());
    // SAFETY: `argv` has `argc` C strings, which outlive the call.
    unsafe { LLVMFuzzerRunDriver(&raw mut argc, &raw mut argv, run) };
}

/// One input with several files, each given by its path and its text.
#[must_use]
pub fn join_files(files: &[(&str, &str)]) -> Vec<u8> {
    let files = Vec::from_iter(files.iter().map(|(path, text)| format!("{path}\n{text}")));
    files.join(FILE_SEPARATOR).into_bytes()
}

/// The reverse of [`join_files`].
#[must_use]
pub fn split_files(input: &str) -> Vec<(&str, &str)> {
    input.split(FILE_SEPARATOR).filter_map(|file| file.split_once('\n')).collect()
}
