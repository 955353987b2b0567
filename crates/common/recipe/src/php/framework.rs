//! What Laravel and Symfony need in production: writable directories, keys, logs and migrations.

use super::composer::Composer;
use super::laravel::{Laravel, WITH_DATABASE};
use crate::draft::Draft;
use crate::project::{Project, RecipeResult};
use crate::variables::NeededVariables;

/// How many of the variables in Symfony's `.env` are checked.
const VARIABLES_MAX: usize = 100;
const SYMFONY_MIGRATE: &str =
    "php bin/console doctrine:migrations:migrate --no-interaction --allow-no-migration";
/// Packages, and the commands that build their assets, in order.
const SYMFONY_ASSETS: [(&str, &str); 3] = [
    ("symfonycasts/tailwind-bundle", "tailwind:build --minify"),
    ("symfonycasts/sass-bundle", "sass:build"),
    ("symfony/asset-mapper", "asset-map:compile"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Framework {
    Laravel,
    Symfony,
    None,
}

pub(super) struct Migration {
    pub command: &'static str,
    /// The shell command that migrates before the server starts.
    pub at_start: String,
}

impl Framework {
    pub(super) fn of(project: &Project<'_>, composer: &Composer) -> Self {
        if project.has("artisan") && composer.exists {
            Self::Laravel
        } else if composer.has("symfony/framework-bundle") {
            Self::Symfony
        } else {
            Self::None
        }
    }

    pub(super) fn summary(self) -> &'static str {
        match self {
            Self::Laravel => " with Laravel",
            Self::Symfony => " with Symfony",
            Self::None => "",
        }
    }

    /// The extensions that apps use without requiring them, such as database drivers.
    pub(super) fn extensions(self, composer: &Composer) -> impl Iterator<Item = String> {
        let mut names = vec!["pdo_mysql", "pdo_pgsql"];
        names.extend(match self {
            Self::Laravel => &["bcmath", "pcntl"][..],
            Self::Symfony => &["intl"],
            Self::None => &["mysqli"],
        });
        // Without a lockfile, it is unknown what the packages need.
        if !composer.has_lockfile {
            names.extend(["exif", "gd", "intl", "zip"]);
        }
        names.extend(composer.has("intervention/image").then_some("gd"));
        if composer.has("laravel/horizon") && !composer.has("predis/predis") {
            names.push("redis");
        }
        names.into_iter().map(str::to_owned)
    }

    pub(super) fn set_environment(self, draft: &mut Draft) {
        match self {
            Self::Laravel => draft.add("ENV APP_ENV=production LOG_CHANNEL=stderr"),
            Self::Symfony => draft.add("ENV APP_ENV=prod"),
            Self::None => {}
        }
    }

    /// Adds what Composer's scripts need to start the app.
    pub(super) fn prepare(self, draft: &mut Draft, project: &Project<'_>) -> RecipeResult<()> {
        match self {
            Self::Laravel => Laravel::read(project)?.prepare(draft, project),
            Self::Symfony => prepare_symfony(draft, project),
            Self::None => Ok(()),
        }
    }

    pub(super) fn build(self, draft: &mut Draft, composer: &Composer) {
        if self == Self::Symfony {
            for (_, command) in SYMFONY_ASSETS.iter().filter(|(name, _)| composer.has(name)) {
                draft.run_with_variables(&format!("php bin/console {command}"));
            }
        }
    }

    /// Connects the app to its database. Returns the program that must start its server, if any.
    pub(super) fn connect(
        self,
        draft: &mut Draft,
        project: &Project<'_>,
    ) -> RecipeResult<Option<&'static str>> {
        if self != Self::Laravel {
            return Ok(None);
        }
        Laravel::read(project)?.connect(draft);
        Ok(Some(WITH_DATABASE))
    }

    pub(super) fn migration(
        self,
        project: &Project<'_>,
        composer: &Composer,
    ) -> RecipeResult<Option<Migration>> {
        let always = |command: &'static str| Migration { command, at_start: command.to_owned() };
        Ok(match self {
            Self::Laravel => Laravel::read(project)?.migration(project)?,
            Self::Symfony => (composer.has("doctrine/doctrine-migrations-bundle")
                && project.inside("migrations")?.has("*.php"))
            .then(|| always(SYMFONY_MIGRATE)),
            Self::None => None,
        })
    }
}

/// Symfony keeps its defaults in `.env`, and fails without that file. No image gets the file.
fn prepare_symfony(draft: &mut Draft, project: &Project<'_>) -> RecipeResult<()> {
    draft.ignored.extend(["var/cache", "var/log"].map(str::to_owned));
    draft.add("RUN touch .env");
    draft.depend_on_variables();

    let text = project.text(".env")?;
    let names = text.lines().filter_map(|line| line.split_once('=')).map(|(name, _)| name);
    let is_name = |name: &&str| {
        !["", "APP_ENV"].contains(name)
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    draft.needed_variables.push(NeededVariables::AllOf {
        names: names.filter(is_name).take(VARIABLES_MAX).map(str::to_owned).collect(),
        advice: "add --env-file .env --env APP_ENV=prod --env APP_SECRET=$(openssl rand -hex 16)"
            .to_owned(),
    });
    Ok(())
}
