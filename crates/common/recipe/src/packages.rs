//! Debian packages: those in an `Aptfile`, and those that well-known dependencies need.
//!
//! The base images are Debian 12 or 13, so the tables only have names that both releases install.

use crate::project::{Project, RecipeResult};

const PACKAGES_MAX: usize = 100;

/// Debian packages separated by spaces, and the dependencies that need them.
pub(crate) type PackageTable = [(&'static str, &'static [&'static str])];

pub(crate) fn needed(table: &PackageTable, has: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let rows = table.iter().filter(|(_, users)| users.iter().any(|user| has(user)));
    rows.flat_map(|(packages, _)| packages.split(' ')).collect()
}

/// Reads the file of Heroku's apt buildpack.
pub(crate) fn read_aptfile(project: &Project<'_>) -> RecipeResult<Vec<String>> {
    let text = project.text("Aptfile")?;
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let names = Vec::from_iter(lines.flat_map(str::split_whitespace));

    if let Some(word) = names.iter().find(|name| !is_package_name(name)) {
        return Err(format!(
            "Aptfile has {word:?}, which isn't the name of a Debian package; remove any URLs, \
             repositories and version numbers"
        ));
    }
    if names.len() > PACKAGES_MAX {
        return Err(format!("Aptfile lists more than {PACKAGES_MAX} packages; remove some"));
    }
    Ok(names.into_iter().map(str::to_owned).collect())
}

/// To `apt-get`, a leading `-` is an option, and a trailing `-` removes the package.
fn is_package_name(name: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    (2..=100).contains(&name.len())
        && name.starts_with(is_alphanumeric)
        && !name.ends_with('-')
        && name.chars().all(|c| is_alphanumeric(c) || "+-.".contains(c))
}
