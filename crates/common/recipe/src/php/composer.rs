//! Reads `composer.json` and `composer.lock`, and installs their packages.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::draft::Draft;
use crate::project::{Project, RecipeResult};
use crate::version::{Language, allows};

const PHP: Language = Language {
    name: "PHP",
    series: &["8.4", "8.5", "8.3", "8.2", "8.1"],
    files: &[".php-version"],
    tools: &["php"],
    aliases: &[("8", ""), ("latest", "")],
};
const INSTALL: &str = "composer install --no-dev --no-interaction --no-progress";
/// Signs that installing the packages reads or writes other files of the project.
const NEEDS_SOURCE: [&str; 5] =
    ["\"path\"", "\"artifact\"", "patches", "merge-plugin", "installer-paths"];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Package {
    name: String,
    require: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Lockfile {
    /// Without the development packages.
    packages: Vec<Package>,
}

pub(super) struct Composer {
    pub exists: bool,
    pub has_lockfile: bool,
    /// The project itself, followed by the locked packages.
    packages: Vec<Package>,
    needs_source: bool,
}

fn parse<T: Default + DeserializeOwned>(file: &str, text: &str) -> RecipeResult<T> {
    match text.trim() {
        "" => Ok(T::default()),
        text => serde_json::from_str(text).map_err(|error| format!("{file}: {error}")),
    }
}

impl Composer {
    pub(super) fn read(project: &Project<'_>) -> RecipeResult<Self> {
        let text = project.text("composer.json")?;
        let mut packages = vec![parse::<Package>("composer.json", &text)?];
        packages
            .extend(parse::<Lockfile>("composer.lock", &project.text("composer.lock")?)?.packages);

        let has_lockfile = project.has("composer.lock");
        Ok(Self {
            exists: project.has("composer.json"),
            has_lockfile,
            packages,
            needs_source: !has_lockfile || NEEDS_SOURCE.iter().any(|sign| text.contains(sign)),
        })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.packages.iter().any(|it| it.name == name || it.require.contains_key(name))
    }

    /// The extensions that the project or one of its packages requires.
    pub(super) fn extensions(&self) -> impl Iterator<Item = String> {
        let names = self.packages.iter().flat_map(|package| package.require.keys());
        names.filter_map(|name| name.strip_prefix("ext-")).map(str::to_lowercase)
    }

    /// A series that the project and all its locked packages allow.
    pub(super) fn php_version(
        &self,
        project: &Project<'_>,
        remembered: &str,
    ) -> RecipeResult<String> {
        let range_of = |package: &Package| {
            let range = package.require.get("php").map_or("", String::as_str);
            // Composer's `|` is npm's `||`, and its `~` is Python's `~=`.
            range.replace("||", "|").replace('|', "||").replace('~', "~=")
        };
        let ranges = Vec::from_iter(self.packages.iter().map(range_of));
        let candidates = [remembered].into_iter().chain(PHP.series.iter().copied());
        let preferred = candidates
            .filter(|series| !series.is_empty())
            .find(|series| ranges.iter().all(|range| allows(range, series)));

        let own_range = ranges.first().map_or("", String::as_str);
        let series = PHP.choose(project, own_range, preferred.unwrap_or_default())?;
        match self.packages.iter().zip(&ranges).find(|(_, range)| !allows(range, &series)) {
            Some((package, _)) => Err(format!(
                "{:?} in composer.lock doesn't run on PHP {series}; run `composer update`",
                package.name
            )),
            None => Ok(series),
        }
    }

    /// If it can, this downloads the packages first, so that a code change doesn't repeat that.
    pub(super) fn copy_source(&self, draft: &mut Draft) {
        if self.exists {
            draft.install_packages(&["git", "unzip"]);
            draft.add("COPY --from=composer /usr/bin/composer /usr/local/bin/");
            draft.add("ENV COMPOSER_ALLOW_SUPERUSER=1");
        }
        match self.exists && !self.needs_source {
            true => draft.install(
                Some("composer.json composer.lock symfony.lock* auth.json*"),
                &format!("{INSTALL} --no-scripts --no-autoloader"),
            ),
            false => draft.add("COPY . ./"),
        }
    }

    pub(super) fn install(&self, draft: &mut Draft) {
        if !self.exists {
            return;
        }
        if !self.has_lockfile {
            draft.warn(
                "without composer.lock, builds may get different packages; `composer install` \
                 makes one",
            );
        }
        draft.run_with_variables(&format!("{INSTALL} --optimize-autoloader && rm -f auth.json"));
    }
}
