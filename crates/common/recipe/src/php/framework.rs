//! What Laravel and Symfony need in production: writable directories, keys, logs and migrations.

use super::composer::Composer;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult};
use crate::request::Request;
use crate::variables::NeededVariables;

/// How many of the variables in Symfony's `.env` are checked.
const VARIABLES_MAX: usize = 100;
/// What running the app leaves on the user's computer. Nested `.gitignore` files list most of it.
const LARAVEL_LOCAL: [&str; 7] = [
    "bootstrap/cache/*.php",
    "database/database.sqlite*",
    "public/hot",
    "public/storage",
    "storage/app/database.sqlite*",
    "storage/framework",
    "storage/logs",
];
const LARAVEL_DIRECTORIES: &str = r"RUN mkdir -p bootstrap/cache database storage/logs \
        storage/app/public storage/framework/cache/data storage/framework/sessions \
        storage/framework/views \
    && ln -s ../storage/app/public public/storage";
/// One volume then keeps both the database and the uploads.
const LARAVEL_SQLITE: &str = r"RUN touch storage/app/database.sqlite \
    && ln -s ../storage/app/database.sqlite database/database.sqlite";
const LARAVEL_MIGRATE: &str = "php artisan migrate --force";
const LARAVEL_DATABASE: &[&str] = &["DB_CONNECTION", "DB_HOST", "DB_URL", "DATABASE_URL"];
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
    pub(super) fn prepare(
        self,
        draft: &mut Draft,
        project: &Project<'_>,
        request: &Request<'_>,
    ) -> RecipeResult<()> {
        match self {
            Self::Laravel => prepare_laravel(draft, project, request),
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

    pub(super) fn migration(
        self,
        project: &Project<'_>,
        composer: &Composer,
    ) -> RecipeResult<Option<Migration>> {
        let always = |command: &'static str| Migration { command, at_start: command.to_owned() };
        Ok(match self {
            Self::Laravel if !project.inside("database/migrations")?.has("*.php") => None,
            Self::Laravel if defaults_to_sqlite(project)? => Some(always(LARAVEL_MIGRATE)),
            // Older apps come with migrations, but many pages work without a database.
            Self::Laravel => {
                let variables = LARAVEL_DATABASE.join("$");
                let at_start = format!("([ -z \"${variables}\" ] || {LARAVEL_MIGRATE})");
                Some(Migration { command: LARAVEL_MIGRATE, at_start })
            }
            Self::Symfony => (composer.has("doctrine/doctrine-migrations-bundle")
                && project.inside("migrations")?.has("*.php"))
            .then(|| always(SYMFONY_MIGRATE)),
            Self::None => None,
        })
    }
}

/// Since Laravel 11, an app without this file gets SQLite.
fn defaults_to_sqlite(project: &Project<'_>) -> RecipeResult<bool> {
    let config = project.text("config/database.php")?.replace('"', "'").replace(' ', "");
    Ok(config.is_empty() || config.contains("'DB_CONNECTION','sqlite'"))
}

fn prepare_laravel(
    draft: &mut Draft,
    project: &Project<'_>,
    request: &Request<'_>,
) -> RecipeResult<()> {
    draft.ignored.extend(LARAVEL_LOCAL.map(str::to_owned));
    draft.add(LARAVEL_DIRECTORIES);
    draft.add(LARAVEL_SQLITE);

    let advice = "Laravel returns 500 without a key; add \
                  --env APP_KEY=base64:$(openssl rand -base64 32)";
    draft.needed_variables.push(NeededVariables::any_of(&["APP_KEY"], advice));
    if !defaults_to_sqlite(project)? {
        let advice = "Laravel has no database; set DB_CONNECTION, DB_HOST, DB_DATABASE, \
                      DB_USERNAME and DB_PASSWORD with --env";
        draft.needed_variables.push(NeededVariables::any_of(LARAVEL_DATABASE, advice));
    } else if !request.is_on_volume("/app/storage/app") {
        let advice = "each deploy or restart loses the SQLite database and uploads; to keep them, \
                      add --volume data:/app/storage/app";
        let server = &["DB_HOST", "DB_URL", "DATABASE_URL"];
        draft.needed_variables.push(NeededVariables::any_of(server, advice));
    }
    Ok(())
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
