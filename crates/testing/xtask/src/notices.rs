//! Generates the third-party notices, which `pontoon licenses` prints and the packages carry.
//!
//! They are made of the licence files of the linked crates, and of `packaging/notices`: an
//! introduction, and a directory of texts for each library that is not a crate.

// After you change a dependency, run `cargo deny check licenses bans sources` and `cargo xtask
// notices`. Notices for what Cargo doesn't track are in `packaging/notices`. Update them when you
// copy data or code from another project, add a crate with C code, or change the toolchain. An
// Apache or MIT crate without a license file gets the standard text, and any other fails.

mod crates;
mod document;
mod texts;

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};

/// The generated file, relative to the repository's root.
const NOTICES: &str = "THIRD-PARTY-NOTICES";

/// Writes the notices. With `check`, only fails if they are out of date.
pub(crate) fn run(root: &Path, check: bool) -> anyhow::Result<()> {
    let sources = root.join("packaging/notices");
    let introduction = texts::read(&sources.join("introduction.txt"))?;
    let crates = crates::linked(root)?;
    let mut texts = texts::of_libraries(&sources)?;
    // A crate whose notices are only in its source has a directory, like a library.
    let is_covered =
        |name: &str| name.split(' ').next().is_some_and(|it| sources.join(it).is_dir());
    for linked in crates.iter().filter(|linked| !is_covered(&linked.name)) {
        texts.extend(texts::of_crate(linked, &crates, root)?);
    }
    let notices = document::render(&introduction, &crates, &texts);

    let path = root.join(NOTICES);
    if fs::read_to_string(&path).is_ok_and(|current| current == notices) {
        // Writing the same text again would rebuild the binary.
        return Ok(());
    }
    ensure!(!check, "{NOTICES} is out of date: run `cargo xtask notices`, and commit the file");
    fs::write(&path, notices).with_context(|| format!("write {}", path.display()))
}
