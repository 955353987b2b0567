//! Only the manifest of this package matters: it names every feature that the workspace uses.
//!
//! Cargo chooses the features of a dependency by the selected packages, and compiles it again for
//! each choice. `cargo xtask test -p CRATE` also selects this package, so that the choice is always
//! that of the whole workspace. The package has no tests, so nothing is built for it.

fn main() {}
