//! Finds and reads licence texts and copyright notices.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::crates::LinkedCrate;

/// How the names of such files begin, in lower case.
const PREFIXES: [&str; 8] =
    ["authors", "copying", "copyright", "licence", "license", "notice", "patents", "unlicense"];
/// The extensions of source and configuration files, which may have such names, too.
const CODE_EXTENSIONS: [&str; 6] = ["c", "h", "py", "rs", "sh", "toml"];
/// The GPL, an alternative to Zstandard's BSD licence that Pontoon does not choose.
const UNUSED_ALTERNATIVE: &str = "zstd/COPYING";

/// The standard texts of two licences, relative to the repository's root.
const APACHE_TEXT: &str = "LICENSE";
const MIT_TEXT: &str = "packaging/notices/MIT.txt";

/// A licence text or a copyright notice.
pub(super) struct LicenseText {
    /// Whose it is, and from which file.
    pub origin: String,
    pub text: String,
}

/// The texts in the subdirectories of `dir`, each of which is named after a library.
pub(super) fn of_libraries(dir: &Path) -> anyhow::Result<Vec<LicenseText>> {
    let mut texts = Vec::new();
    for file in files_below(dir)? {
        if let Some((library, name)) = file.strip_prefix(dir)?.to_string_lossy().split_once('/') {
            texts.push(LicenseText { origin: format!("{library}: {name}"), text: read(&file)? });
        }
    }
    Ok(texts)
}

/// The texts that a crate ships, with those of code that it bundles. If it ships none, those of a
/// crate in `all` with the same repository and licence stand in. Failing that, a standard text from
/// below `root` does: the Apache License needs no copyright line, and the MIT License needs the
/// authors' names.
pub(super) fn of_crate(
    linked: &LinkedCrate,
    all: &[LinkedCrate],
    root: &Path,
) -> anyhow::Result<Vec<LicenseText>> {
    let LinkedCrate { name, license, repository, .. } = linked;
    let mut texts = shipped(linked, name)?;

    if texts.is_empty() && repository.is_some() && !offers_apache_license(license) {
        let is_sibling =
            |other: &&LinkedCrate| other.repository == *repository && other.license == *license;
        for sibling in all.iter().filter(is_sibling) {
            let label = format!("{name}, from the same repository as {}", sibling.name);
            texts.extend(shipped(sibling, &label)?);
        }
    }

    if texts.is_empty() {
        let standard_text = if offers_apache_license(license) {
            APACHE_TEXT
        } else if license == "MIT" && !linked.authors.is_empty() {
            MIT_TEXT
        } else {
            bail!(
                "the crate {name} ({license}) ships no licence file, so its copyright notice is \
                 unknown: ask its authors to publish one, or use another crate"
            );
        };

        let authors = match linked.authors.join(", ") {
            authors if authors.is_empty() => "not named".to_owned(),
            authors => authors,
        };
        let origin = format!(
            "{name}, which ships no licence file. Its manifest offers this licence, whose \
             standard text follows. Authors: {authors}"
        );
        texts.push(LicenseText { origin, text: read(&root.join(standard_text))? });
    }
    Ok(texts)
}

/// The texts in a crate's package. Their origin begins with `label`.
fn shipped(linked: &LinkedCrate, label: &str) -> anyhow::Result<Vec<LicenseText>> {
    let mut texts = Vec::new();
    for file in files_below(&linked.dir)?.iter().filter(|file| is_license_file(file)) {
        let origin = format!("{label}: {}", file.strip_prefix(&linked.dir)?.display());
        texts.push(LicenseText { origin, text: read(file)? });
    }
    Ok(texts)
}

fn is_license_file(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let is_code =
        file.extension().is_some_and(|ext| CODE_EXTENSIONS.iter().any(|code| ext == *code));
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        && !is_code
        && !file.ends_with(UNUSED_ALTERNATIVE)
}

/// Whether the Apache License alone satisfies an SPDX expression.
fn offers_apache_license(expression: &str) -> bool {
    // Old manifests separate the choices with a slash.
    let mut choices = expression.split(" OR ").flat_map(|choice| choice.split('/'));
    !expression.contains(" AND ") && choices.any(|choice| choice == "Apache-2.0")
}

/// All files below a directory, sorted.
fn files_below(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            files.extend(files_below(&entry.path())?);
        } else {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

/// Reads a text, without white space at the ends of lines, and without empty lines around it.
pub(super) fn read(file: &Path) -> anyhow::Result<String> {
    let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    Ok(lines.join("\n").trim_matches('\n').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn license_files_are_known_by_their_names() {
        for file in ["LICENCE.md", "LICENSE-Apache", "NOTICE", "zstd/LICENSE", "a/COPYING"] {
            assert!(is_license_file(Path::new(file)), "{file}");
        }
        for file in ["licenserc.toml", "src/license.rs", "README.md", "a/zstd/COPYING"] {
            assert!(!is_license_file(Path::new(file)), "{file}");
        }
    }

    #[test]
    fn only_a_crate_of_the_same_repository_lends_its_license() {
        let source = Path::new(env!("CARGO_MANIFEST_DIR"));
        let notices = source.join("../../../packaging/notices/uplot");
        let linked = |name: &str, repository: &str, dir: PathBuf| LinkedCrate {
            name: name.to_owned(),
            license: "MIT".to_owned(),
            authors: Vec::new(),
            repository: Some(repository.to_owned()),
            dir,
        };
        let all = [linked("owner", "one", notices)];
        let texts = |repository| {
            of_crate(&linked("bare", repository, source.join("src/lint")), &all, Path::new(""))
        };

        let origins = Vec::from_iter(texts("one").unwrap().into_iter().map(|text| text.origin));
        assert_eq!(origins, ["bare, from the same repository as owner: LICENSE"]);
        assert!(texts("other").is_err());
    }

    #[test]
    fn the_standard_mit_license_names_the_authors() {
        let source = Path::new(env!("CARGO_MANIFEST_DIR"));
        let linked = LinkedCrate {
            name: "bare".to_owned(),
            license: "MIT".to_owned(),
            authors: vec!["The Bare Project".to_owned()],
            repository: None,
            dir: source.join("src/lint"),
        };

        let texts = of_crate(&linked, &[], &source.join("../../..")).unwrap();
        assert!(texts[0].origin.ends_with("Authors: The Bare Project"));
        assert!(texts[0].text.starts_with("Permission is hereby granted"));
    }

    #[test]
    fn the_apache_license_must_suffice() {
        assert!(offers_apache_license("Apache-2.0"));
        assert!(offers_apache_license("MIT OR Apache-2.0"));
        assert!(offers_apache_license("Apache-2.0/MIT"));
        assert!(!offers_apache_license("MIT"));
        assert!(!offers_apache_license("(MIT OR Apache-2.0 OR ISC) AND Unicode-3.0"));
    }
}
