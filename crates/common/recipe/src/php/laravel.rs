//! What Laravel needs in production: writable directories, a key, a database and migrations.

use super::framework::Migration;
use crate::draft::Draft;
use crate::project::{Project, RecipeResult};
use crate::secret_key::{KeyFormat, SecretKey};
use crate::storage::{Framework, Sqlite, Storage, Uploads, Variables, value};
use crate::variables::NeededVariables;

/// Runs a command with the variables in which Laravel expects its database.
pub(super) const WITH_DATABASE: &str = "/usr/local/bin/with-database";

/// What running the app leaves on the user's computer. Nested `.gitignore` files list most of it.
const LOCAL: [&str; 7] = [
    "bootstrap/cache/*.php",
    "database/database.sqlite*",
    "public/hot",
    "public/storage",
    "storage/app/database.sqlite*",
    "storage/framework",
    "storage/logs",
];
const DIRECTORIES: &str = r"RUN mkdir -p bootstrap/cache database storage/logs \
        storage/app/public storage/framework/cache/data storage/framework/sessions \
        storage/framework/views \
    && ln -s ../storage/app/public public/storage";
/// One volume then keeps both the database and the uploads.
const SQLITE_LINK: &str = r"RUN touch storage/app/database.sqlite \
    && ln -s ../storage/app/database.sqlite database/database.sqlite";
const MIGRATE: &str = "php artisan migrate --force";
const DATABASE_VARIABLES: &[&str] = &["DB_CONNECTION", "DB_HOST", "DB_URL", "DATABASE_URL"];

const CONNECT: &str = r#"#!/bin/sh
if [ "$PONTOON_DATABASE" = server ] && [ -z "$DB_URL$DB_HOST$DB_SOCKET" ]; then
    case "$DB_CONNECTION:$DATABASE_URL" in
    :postgres* | pgsql:postgres*) export DB_CONNECTION=pgsql DB_URL="$DATABASE_URL" ;;
    :mysql* | mysql:mysql* | mariadb:mysql*)
        export DB_CONNECTION="${DB_CONNECTION:-mysql}" DB_URL="$DATABASE_URL" ;;
    esac
fi
"#;
const REQUIRE_SERVER: &str = r#"if [ "$PONTOON_DATABASE" = server ] && [ -z "$DB_URL$DB_CONNECTION" ]; then
    echo "PONTOON_DATABASE is server, but DATABASE_URL has no database" >&2
    exit 1
fi
"#;
/// Before Laravel 11, the SQLite connection reads `DATABASE_URL` too.
const KEEP_SQLITE: &str = r#"if [ "$PONTOON_DATABASE:${DB_CONNECTION:-sqlite}" = sqlite:sqlite ]; then
    case "$DATABASE_URL" in postgres* | mysql*) unset DATABASE_URL ;; esac
fi
"#;

pub(super) struct Laravel {
    /// `config/database.php`, without whitespace and with single quotes.
    database: String,
}

fn compact_config(project: &Project<'_>, name: &str) -> RecipeResult<String> {
    let text = project.text(&format!("config/{name}.php"))?.replace('"', "'");
    Ok(text.split_whitespace().collect())
}

impl Laravel {
    pub(super) fn read(project: &Project<'_>) -> RecipeResult<Self> {
        Ok(Self { database: compact_config(project, "database")? })
    }

    /// Since Laravel 11, an app without the file gets SQLite.
    fn defaults_to_sqlite(&self) -> bool {
        self.database.is_empty() || self.database.contains("'DB_CONNECTION','sqlite'")
    }

    fn has_only_sqlite(&self) -> bool {
        self.database.contains("'default'=>'sqlite'")
    }

    pub(super) fn prepare(&self, draft: &mut Draft, project: &Project<'_>) -> RecipeResult<()> {
        draft.ignored.extend(LOCAL.map(str::to_owned));
        draft.add(DIRECTORIES);
        draft.add(SQLITE_LINK);

        let app = compact_config(project, "app")?;
        if !app.contains("'key'=>") || app.contains("'key'=>env('APP_KEY')") {
            draft.secret_key = Some(SecretKey::new("APP_KEY", KeyFormat::Laravel, &[]));
            let advice = "Laravel returns 500 without a key; add \
                          --env APP_KEY=base64:$(openssl rand -base64 32)";
            draft.needed_variables.push(NeededVariables::any_of(&["APP_KEY"], advice));
        }

        let sqlite = if self.has_only_sqlite() {
            Sqlite::Configured
        } else if self.defaults_to_sqlite() {
            Sqlite::Default
        } else {
            let advice = "Laravel has no database; run `pontoon db add postgres:17`";
            draft.needed_variables.push(NeededVariables::any_of(DATABASE_VARIABLES, advice));
            Sqlite::Unused
        };
        let framework = Some(Framework::Laravel);
        draft.storage =
            Storage { framework, sqlite, uploads: Uploads::Possible, ..Storage::default() };
        Ok(())
    }

    /// `exec` and pre-deploy commands skip the image's entrypoint, so `php` itself connects.
    pub(super) fn connect(&self, draft: &mut Draft) {
        let mut script = CONNECT.to_owned();
        if self.defaults_to_sqlite() {
            script += REQUIRE_SERVER;
        }
        if self.database.contains("'sqlite','url'=>env('DATABASE_URL')") {
            // Without the variable, the default connection may be another one.
            script += &match self.defaults_to_sqlite() || self.has_only_sqlite() {
                true => KEEP_SQLITE.to_owned(),
                false => KEEP_SQLITE.replace(":-sqlite", ""),
            };
        }
        draft.add(format!("COPY --chmod=755 <<'END' {WITH_DATABASE}\n{script}exec \"$@\"\nEND"));
        draft.add("RUN mv /usr/local/bin/php /usr/local/bin/php-cli");
        draft.add(format!(
            "COPY --chmod=755 <<'END' /usr/local/bin/php\n#!/bin/sh\n\
             exec {WITH_DATABASE} /usr/local/bin/php-cli \"$@\"\nEND"
        ));
    }

    pub(super) fn migration(&self, project: &Project<'_>) -> RecipeResult<Option<Migration>> {
        let at_start = match self.defaults_to_sqlite() || self.has_only_sqlite() {
            true => MIGRATE.to_owned(),
            // Older apps come with migrations, but many pages work without a database.
            false => format!("([ -z \"${}\" ] || {MIGRATE})", DATABASE_VARIABLES.join("$")),
        };
        let has_migrations = project.inside("database/migrations")?.has("*.php");
        Ok(has_migrations.then_some(Migration { command: MIGRATE, at_start }))
    }
}

/// Variables choose Laravel's database and disk.
pub(crate) fn apply_variables(storage: &mut Storage, variables: &Variables) {
    let get = |name| value(variables, name);
    let is_fixed = storage.sqlite == Sqlite::Configured;
    storage.sqlite = match (get("DB_URL"), get("DB_CONNECTION").filter(|_| !is_fixed)) {
        (Some(url), _) if url.starts_with("sqlite") => Sqlite::Elsewhere,
        (Some(_), _) => Sqlite::Unused,
        (None, Some("sqlite")) => Sqlite::Configured,
        (None, Some(_)) => Sqlite::Unused,
        // A host alone doesn't select a server, but the image must not replace it either.
        (None, None) if storage.sqlite == Sqlite::Default && get("DB_HOST").is_some() => {
            Sqlite::Configured
        }
        (None, None) => storage.sqlite,
    };

    let is_own =
        |path: &str| !path.contains("storage/app/") && !path.ends_with("database/database.sqlite");
    if storage.sqlite != Sqlite::Unused && get("DB_DATABASE").is_some_and(is_own) {
        storage.sqlite = Sqlite::Elsewhere;
    }
    let disk = get("FILESYSTEM_DISK").or_else(|| get("FILESYSTEM_DRIVER"));
    if disk.is_some_and(|disk| !["local", "public"].contains(&disk)) {
        storage.uploads = Uploads::None;
    }
}
