//! The data of a Python app other than Django, and its connection through SQLAlchemy.

use super::dependencies::Dependencies;
use crate::app_data::{AppData, Code, Layout};
use crate::draft::{Draft, by_driver};
use crate::project::Project;
use crate::secret_key::{KeyFormat, SecretKey};

const TOOLKITS: [&str; 3] = ["sqlalchemy", "flask-sqlalchemy", "sqlmodel"];
const DRIVERS: [&str; 8] = [
    "asyncpg",
    "mysql-connector-python",
    "mysqlclient",
    "pg8000",
    "psycopg",
    "psycopg2",
    "psycopg2-binary",
    "pymysql",
];
/// SQLAlchemy 2.1 has another default driver than 2.0, so the build asks it.
const INSTALL_POSTGRES: &str = r#"driver=$(python -c "import sqlalchemy.engine.url as it; print(it.make_url('postgresql://').get_dialect().driver)") \
            && case $driver in psycopg) package='psycopg[binary]' ;; *) package=psycopg2-binary ;; esac \
            && { python -c "import $driver" 2>/dev/null || pip install --no-cache-dir "$package"; }"#;

const MODULE_START: &str = r#"import os

_mode = os.environ.get("PONTOON_DATABASE")
_url = os.environ.get("DATABASE_URL", "")
"#;
const KEEP_SQLITE: &str = r#"
# A database that was added later lacks the app's data.
if _mode == "sqlite" and _url.startswith(("postgres://", "postgresql://", "mysql://")):
    del os.environ["DATABASE_URL"]
"#;
const USE_ASYNCPG: &str = r#"
# SQLAlchemy only uses asyncpg if the URL says so, and then rejects sslmode.
if _mode == "server" and _url.startswith("postgresql://") and _url.endswith("?sslmode=disable"):
    os.environ["DATABASE_URL"] = _url.replace("://", "+asyncpg://", 1).rpartition("?")[0]
"#;

pub(super) struct PythonData {
    data: AppData,
    uses_asyncpg: bool,
}

impl PythonData {
    /// Also records what the app needs from its stack, and warns about the rest.
    pub(super) fn find(
        project: &Project<'_>,
        dependencies: &Dependencies,
        start: &str,
        draft: &mut Draft,
    ) -> Self {
        let has_any = |names: &[&str]| names.iter().any(|name| dependencies.has(name));
        let layout = Layout {
            directory: "/app",
            start,
            is_python: true,
            is_compiled: false,
            has_flask_sqlalchemy: dependencies.has("flask-sqlalchemy"),
        };
        let code = Code::read(project, layout);
        let mut data = AppData::find(&code, code.mentions(&["import sqlite3", "from sqlite3 "]));
        data.needs_driver = has_any(&TOOLKITS);
        data.can_connect = data.needs_driver || has_any(&DRIVERS);
        draft.storage = data.clone().into();
        // Only for an app with data does the stack know whether it has run before.
        if code.mentions(&["Flask("]) && data.reads("SECRET_KEY") && !data.is_empty() {
            let key = SecretKey::new("SECRET_KEY", KeyFormat::Hex, &["SECRET_KEY_FILE"]);
            draft.secret_key = Some(SecretKey { replaces_own_key: true, ..key });
        }

        if ["FastAPI(", "Starlette("].iter().any(|app| code.calls_with(app, "debug=True")) {
            draft.warn("the app has debug=True, so error pages show your code to every visitor");
        }
        let migrate = match dependencies.has("flask-migrate") {
            true => project.has("migrations/").then_some("flask db upgrade"),
            false => project.has("alembic.ini").then_some("alembic upgrade head"),
        };
        if let Some(command) = migrate.filter(|_| !code.mentions(&["create_all", "upgrade("])) {
            draft.suggest_migrations(project, start, command);
        }

        let is_async = code.mentions(&["create_async_engine("]) && dependencies.has("asyncpg");
        Self { uses_asyncpg: is_async && data.needs_driver, data }
    }

    /// Runs after the project's own packages are installed.
    pub(super) fn connect(&self, draft: &mut Draft) {
        if self.data.needs_driver {
            draft.ask_for_driver();
            draft.run_with_variables(&by_driver([
                ("postgres", INSTALL_POSTGRES.to_owned()),
                ("mysql", "pip install --no-cache-dir mysqlclient".to_owned()),
            ]));
        }

        let keep_sqlite = if self.data.has_fallback() { KEEP_SQLITE } else { "" };
        let use_asyncpg = if self.uses_asyncpg { USE_ASYNCPG } else { "" };
        if self.data.has_fallback() || self.uses_asyncpg {
            let path = format!("/opt/venv/lib/python{}/site-packages/pontoon_data", draft.version);
            draft.add("# Python loads this module first, for every command.");
            draft.add(format!(
                "COPY <<'END' {path}.py\n{MODULE_START}{keep_sqlite}{use_asyncpg}END"
            ));
            draft.add(format!("COPY <<'END' {path}.pth\nimport pontoon_data\nEND"));
        }
    }

    pub(super) fn configure_runtime(&self, draft: &mut Draft) {
        self.data.link_databases(draft);
    }
}
