//! The SQLite files, uploads and migrations of a Node server.

use super::App;
use crate::app_data::{AppData, Code, Layout};
use crate::draft::Draft;

const SQLITE: [&str; 4] =
    ["sqlite3", "better-sqlite3", "@prisma/adapter-better-sqlite3", "@prisma/orm-sqlite"];
const SQLITE_IN_CODE: [&str; 3] = ["node:sqlite", "bun:sqlite", "provider = \"sqlite\""];
const DRIVERS: [&str; 8] = [
    "@prisma/adapter-mariadb",
    "@prisma/adapter-pg",
    "mariadb",
    "mysql",
    "mysql2",
    "pg",
    "pg-promise",
    "postgres",
];
/// A database that was added later lacks the app's data, so Node hides it from every command.
const HIDE_URL: &str = r#"COPY <<'END' /opt/pontoon-data.cjs
const { env } = process;
if (env.PONTOON_DATABASE === "sqlite" && /^(postgres|mysql)/.test(env.DATABASE_URL)) {
  delete env.DATABASE_URL;
}
END
ENV NODE_OPTIONS=--require=/opt/pontoon-data.cjs"#;
/// The same for a web process that runs on Bun, or has its own `NODE_OPTIONS`.
const KEEP_SQLITE: &str = "case $PONTOON_DATABASE:$DATABASE_URL in sqlite:postgres*|sqlite:mysql*) \
                           unset DATABASE_URL ;; esac";

/// Completes the last stage, and returns the command that starts the app there.
pub(super) fn provide(draft: &mut Draft, app: &App<'_>, start: &str) -> String {
    let App { project, manifest, .. } = app;
    let directory = format!("/app/{}", app.directory);
    let layout = Layout {
        directory: directory.trim_end_matches('/'),
        start,
        is_python: false,
        is_compiled: manifest.script("build").is_some(),
        has_flask_sqlalchemy: false,
    };
    let code = Code::read(project, layout);
    let has_sqlite =
        manifest.runtime_dependency(&SQLITE).is_some() || code.mentions(&SQLITE_IN_CODE);
    let mut data = AppData::find(&code, has_sqlite);
    data.can_connect = DRIVERS.iter().any(|driver| manifest.depends_on(driver));
    data.link_databases(draft);

    if let Some(command) = migration_command(app).filter(|_| !code.mentions(&["migrate("])) {
        draft.suggest_migrations(
            project,
            &format!("{start} {}", manifest.build_commands()),
            command,
        );
    }
    let mut start = start.to_owned();
    if data.has_fallback() {
        draft.add(HIDE_URL);
        start = format!("{KEEP_SQLITE} && {start}");
    }
    draft.storage = data.into();
    start
}

fn migration_command(app: &App<'_>) -> Option<&'static str> {
    let App { project, manifest, .. } = app;
    if manifest.depends_on("@prisma/orm-toolchain") {
        project.has("migrations/").then_some("prisma db migrate")
    } else if manifest.depends_on("prisma") {
        let names = project.names_in("prisma").unwrap_or_default();
        names.iter().any(|name| name == "migrations/").then_some("prisma migrate deploy")
    } else {
        let has_drizzle = manifest.depends_on("drizzle-kit") && project.has("drizzle.config.*");
        has_drizzle.then_some("drizzle-kit migrate")
    }
}
