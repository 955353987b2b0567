//! What projects get from their stacks.

use super::DatabaseMode::{Server, Sqlite as KeepsSqlite};
use super::*;
use crate::tests::php::LARAVEL;
use crate::tests::python::DJANGO;
use crate::tests::ruby::RAILS;
use crate::tests::{Files, recipe};

const FRAMEWORKS: [(Files<'_>, &str); 3] =
    [(&DJANGO, "/data"), (LARAVEL, "/app/storage/app"), (RAILS, "/app/storage")];
pub(crate) const URL: (&str, &str) = ("DATABASE_URL", "postgresql://app@shop-postgres/app");
const NODE: Files<'_> = &[(
    "package.json",
    r#"{"scripts": {"start": "node a.js"}, "dependencies": {"better-sqlite3": "12"}}"#,
)];

#[derive(Clone, Copy, Default)]
pub(crate) struct Stack<'s> {
    variables: &'s [(&'s str, &'s str)],
    mounts: &'s [&'s str],
    exists: bool,
    has_compose_file: bool,
    is_preview: bool,
    may_have_data: bool,
}

impl<'s> Stack<'s> {
    pub(crate) fn with(variables: &'s [(&'s str, &'s str)]) -> Self {
        Self { variables, ..Self::default() }
    }

    pub(crate) fn mounted(self, mounts: &'s [&'s str]) -> Self {
        Self { mounts, ..self }
    }

    pub(crate) fn existing(self) -> Self {
        Self { exists: true, ..self }
    }

    pub(crate) fn returning(self) -> Self {
        Self { may_have_data: true, ..self }
    }

    pub(crate) fn in_compose_file(self) -> Self {
        Self { has_compose_file: true, ..self }
    }

    pub(crate) fn plan(self, files: Files<'_>) -> Result<StoragePlan, StorageError> {
        let variables = self.variables.iter().map(|(name, it)| (name.to_string(), it.to_string()));
        let inputs = BuildInputs {
            variables: variables.collect(),
            mounts: self.mounts.iter().map(ToString::to_string).collect(),
            ..BuildInputs::default()
        };
        recipe(files).storage.plan(&StorageRequest {
            inputs: &inputs,
            is_first_deploy: !self.exists,
            has_compose_file: self.has_compose_file,
            is_preview: self.is_preview,
            may_have_data: self.may_have_data,
        })
    }

    #[track_caller]
    pub(crate) fn gets(self, files: Files<'_>) -> (Option<DatabaseMode>, Option<&'static str>) {
        let plan = self.plan(files).unwrap();
        (plan.mode, plan.volume)
    }

    #[track_caller]
    pub(crate) fn warnings(self, files: Files<'_>) -> String {
        self.plan(files).unwrap().warnings.concat()
    }

    pub(crate) fn is_stopped(self, files: Files<'_>) -> bool {
        matches!(self.plan(files), Err(StorageError::DataLoss(_)))
    }
}

#[test]
fn a_new_app_gets_the_added_database_or_else_a_volume() {
    for (files, directory) in FRAMEWORKS {
        assert_eq!(Stack::default().gets(files), (Some(KeepsSqlite), Some(directory)));
        assert_eq!(Stack::with(&[URL]).gets(files).0, Some(Server));
        assert_eq!(Stack::default().warnings(files) + &Stack::with(&[URL]).warnings(files), "");

        let mounted = Stack { mounts: &[directory], ..Stack::default() };
        assert_eq!(mounted.gets(files), (Some(KeepsSqlite), None));
    }
}

#[test]
fn an_app_with_sqlite_data_is_never_switched() {
    for (files, directory) in FRAMEWORKS {
        let later = Stack { exists: true, ..Stack::with(&[URL, (VARIABLE_DATABASE, "sqlite")]) };
        assert_eq!(later.gets(files), (None, Some(directory)));
        assert!(later.warnings(files).contains("PONTOON_DATABASE=server"));
    }

    let returning = Stack { may_have_data: true, ..Stack::with(&[URL]) };
    for (files, _) in FRAMEWORKS {
        assert_eq!(returning.plan(files), Err(StorageError::TwoDatabases));
    }
    assert_eq!(Stack { is_preview: true, ..returning }.gets(RAILS).0, Some(KeepsSqlite));
}

#[test]
fn an_app_without_the_variable_is_left_to_its_deployment() {
    let plain = Stack { exists: true, ..Stack::default() };
    let with_url = Stack { variables: &[URL], ..plain };
    for (files, _) in FRAMEWORKS {
        assert_eq!([plain.gets(files), with_url.gets(files)], [(None, None); 2]);
        assert_eq!(plain.warnings(files), "");
    }
    assert!(with_url.warnings(&DJANGO).contains("not the database in DATABASE_URL"));
    assert_eq!(with_url.warnings(RAILS), "", "Rails reads the URL itself");
}

#[test]
fn the_users_own_database_stays() {
    let own_sqlite = Stack::with(&[URL, ("DB_CONNECTION", "sqlite")]);
    assert_eq!(own_sqlite.gets(LARAVEL), (Some(KeepsSqlite), Some("/app/storage/app")));
    assert!(own_sqlite.warnings(LARAVEL).contains("own configuration"));
    assert_eq!(Stack::with(&[("DB_CONNECTION", "mysql")]).gets(LARAVEL).0, Some(Server));

    let settings = "if os.getenv('DB_HOST'):\n    a = 1\nelse:\n    b = 'db.sqlite3'";
    let django =
        [&DJANGO[..2], &[("shop/settings.py", settings), ("requirements.txt", "")]].concat();
    assert_eq!(Stack::with(&[("DB_HOST", "a")]).gets(&django), (Some(Server), None));
    assert_eq!(Stack::default().gets(&django).0, Some(KeepsSqlite));
}

#[test]
fn rails_says_in_its_file_what_it_uses() {
    let sqlite = "default: &default\n  adapter: sqlite3\n";
    let postgres = "default: &default\n  adapter: postgresql\n";
    let cache = "  primary:\n    database: shop\n  cache:\n    adapter: sqlite3\n    \
                 database: storage/cache.sqlite3";
    for (start, production, expected) in [
        (sqlite, "  primary:\n    <<: *default\n  cache:\n    <<: *default", Sqlite::Default),
        (sqlite, "  database: db/production.sqlite3\ntest:\n  database: /a", Sqlite::Default),
        (sqlite, "  database: /var/shop.sqlite3", Sqlite::Elsewhere),
        (sqlite, "  database: <%= ENV['FILE'] %>", Sqlite::Elsewhere),
        (sqlite, "  adapter: postgresql\n  database: shop", Sqlite::Unused),
        (sqlite, "  url: <%= ENV['DATABASE_URL'] %>", Sqlite::Unused),
        (postgres, "  database: shop", Sqlite::Unused),
        (postgres, cache, Sqlite::Configured),
    ] {
        let file = format!("{start}production:\n{production}");
        let storage = recipe(&[RAILS, &[("config/database.yml", &*file)]].concat()).storage;
        assert_eq!(storage.sqlite, expected, "{file}");
    }
}

#[test]
fn an_app_on_a_server_only_gets_a_volume_for_uploads() {
    let stack = Stack::with(&[URL]);
    assert_eq!([stack.gets(&DJANGO).1, stack.gets(RAILS).1], [None, None]);
    assert_eq!(stack.gets(LARAVEL).1, Some("/app/storage/app"));
    assert_eq!(Stack::with(&[URL, ("FILESYSTEM_DISK", "s3")]).gets(LARAVEL).1, None);

    let models = [&DJANGO[..], &[("blog/models.py", "photo = models.ImageField()")]].concat();
    assert_eq!(stack.gets(&models).1, Some("/data"));
    assert_eq!(Stack { mounts: &["/app/media"], ..stack }.gets(&models).1, None);
    assert!(stack.plan(&models).unwrap().notes[0].contains("object storage"));

    for (service, volume) in [(":local", Some("/app/storage")), (":amazon", None)] {
        let config = format!("config.active_storage.service = {service}");
        let files = [
            ("config/environments/production.rb", &*config),
            ("db/migrate/1_create_active_storage_tables.rb", ""),
        ];
        assert_eq!(stack.gets(&[RAILS, &files].concat()).1, volume);
    }
}

#[test]
fn a_first_deploy_stops_if_data_would_be_lost_at_an_unknown_path() {
    let new = Stack::default();
    assert!(new.is_stopped(NODE));
    assert!(Stack::with(&[("DATABASE_URL", "file:./dev.db")]).is_stopped(NODE));
    assert!(Stack::with(&[("DB_DATABASE", "/srv/a.sqlite")]).is_stopped(LARAVEL));
    assert!(Stack::with(&[("DJANGO_SETTINGS_MODULE", "shop.settings")]).is_stopped(&DJANGO));
    assert!(Stack::with(&[("DATABASE_URL", "sqlite:///a.db")]).is_stopped(&[("index.php", "")]));
    let flask = [("requirements.txt", "flask"), ("app.py", "app = Flask('a')\nb = 'sqlite:' + c")];
    assert!(Stack::with(&[URL]).is_stopped(&flask));

    for stack in [Stack { is_preview: true, ..new }, Stack::with(&[URL])] {
        assert!(stack.warnings(NODE).contains("loses the SQLite database"));
    }
    assert_eq!(Stack { mounts: &["/db"], ..new }.plan(NODE), Ok(StoragePlan::default()));
    let temporary = Stack::with(&[(VARIABLE_DATABASE, "temporary")]);
    assert_eq!(
        [temporary.plan(NODE), temporary.plan(RAILS)].map(Result::unwrap),
        <[_; 2]>::default()
    );
}

#[test]
fn only_a_volume_with_the_file_in_the_url_keeps_a_sqlite_database() {
    let php: Files<'_> = &[("index.php", "")];
    for (files, variable, url, mount) in [
        (php, "DATABASE_URL", "sqlite:///%kernel.project_dir%/data/x.sqlite", "/app/data"),
        (
            php,
            "DATABASE_URL",
            "sqlite:///%kernel.project_dir%/var/%kernel.environment%",
            "/app/var",
        ),
        (php, "DATABASE_URL", "sqlite:////db/x.sqlite?cache=/files/a", "/db"),
        (php, "DATABASE_URL", "sqlite:////files/../db/x.sqlite", "/db"),
        (php, "DATABASE_URL", "sqlite:///db/x.sqlite", "/app/db"),
        (php, "DATABASE_URL", "sqlite3:///db/x.sqlite", "/db"),
        (php, "DATABASE_URL", "sqlite:./db/x.sqlite", "/app/db"),
        (LARAVEL, "DB_URL", "sqlite:////db/x.sqlite", "/db"),
        (LARAVEL, "DB_DATABASE", "/db/x.sqlite", "/db"),
    ] {
        let variables = [(variable, url)];
        let stack = Stack::with(&variables);
        assert_eq!(stack.mounted(&[mount]).warnings(files), "", "{url}");
        let error = stack.mounted(&["/files"]).plan(files).unwrap_err().to_string();
        assert!(error.contains(&format!("outside the app's volumes; set {variable}")), "{error}");
    }

    let nested = [
        ("requirements.txt", "django\ndj-database-url"),
        ("site/manage.py", DJANGO[0].1),
        ("site/shop/wsgi.py", DJANGO[1].1),
        ("site/shop/settings.py", "DATABASES = {'default': dj_database_url.config()}"),
    ];
    let relative = Stack::with(&[("DATABASE_URL", "sqlite:///rows/x.sqlite")]);
    assert!(relative.mounted(&["/app/rows"]).is_stopped(&nested));
    assert!(!relative.mounted(&["/app/site/rows"]).is_stopped(&nested));

    let unknown = Stack::with(&[("DATABASE_URL", "sqlite:///%app.data%/x.sqlite")]);
    assert!(unknown.is_stopped(php) && !unknown.mounted(&["/files"]).is_stopped(php));
}

#[test]
fn a_compose_file_must_say_where_the_data_goes() {
    let compose = Stack { has_compose_file: true, ..Stack::default() };
    for (files, directory) in FRAMEWORKS {
        assert!(compose.is_stopped(files));
        assert_eq!(Stack { mounts: &[directory], ..compose }.gets(files), (None, None));
        let connected = Stack { variables: &[URL, (VARIABLE_DATABASE, "server")], ..compose };
        assert_eq!(connected.plan(files), Ok(StoragePlan::default()));
    }
    assert_eq!(Stack { variables: &[URL], ..compose }.plan(LARAVEL), Err(StorageError::IgnoredUrl));
}

#[test]
fn a_mode_that_cannot_work_is_refused() {
    let server = (VARIABLE_DATABASE, "server");
    assert_eq!(Stack::with(&[server]).plan(RAILS), Err(StorageError::NoServer));
    let configured = Stack::with(&[server, URL, ("DB_CONNECTION", "sqlite")]).plan(LARAVEL);
    assert_eq!(configured, Err(StorageError::ConfiguredSqlite));
    let misspelled = Stack::with(&[(VARIABLE_DATABASE, "postgres")]).plan(RAILS);
    assert_eq!(misspelled, Err(StorageError::InvalidMode));
}
