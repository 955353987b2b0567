//! What a Rails app needs besides its gems: compiled assets, a secret key and a database.

use super::database::{self, Databases};
use super::gems::{Driver, Gems};
use crate::draft::Draft;
use crate::ignore;
use crate::node::Assets;
use crate::project::{Project, RecipeResult};
use crate::request::Request;
use crate::secret_key::{KeyFormat, SecretKey};
use crate::storage::{Framework, Sqlite, Storage, Uploads};
use crate::variables::NeededVariables;

/// These gems add the JavaScript build to `assets:precompile`.
const BUNDLERS: [&str; 5] =
    ["jsbundling-rails", "cssbundling-rails", "vite_rails", "shakapacker", "webpacker"];
const PIPELINES: [&str; 4] = ["propshaft", "sprockets-rails", "sass-rails", "sassc-rails"];
/// Keys, and what running the app leaves on the user's computer.
const LOCAL: [&str; 6] = [
    "config/master.key",
    "config/credentials/*.key",
    "db/*.sqlite3*",
    "log/*",
    "storage/*",
    "tmp/*",
];

pub(super) struct Rails<'g> {
    gems: &'g Gems,
    pub has_database: bool,
    has_assets: bool,
    /// `None` if the image gets no `config/database.yml` for production.
    database: Option<Databases>,
    has_uploads: bool,
    /// Whether the configuration has a secret key, or insists on the master key.
    has_own_key: bool,
    has_credentials: bool,
}

impl<'g> Rails<'g> {
    pub(super) fn find(project: &Project<'_>, gems: &'g Gems) -> RecipeResult<Option<Self>> {
        let application = without_comments(&project.text("config/application.rb")?);
        if !application.contains("Rails::Application") {
            return Ok(None);
        }

        let config = project.inside("config")?;
        // Many projects keep the file out of Git, and so out of the image.
        let ignored = ignore::of_project(project)?;
        let is_ignored = ignored.lines().any(|line| line.trim_end().ends_with("/database.yml"));
        let database = match is_ignored {
            true => String::new(),
            false => without_comments(&config.text("database.yml")?),
        };
        let production = without_comments(&config.text("environments/production.rb")?);
        let sets = |setting: &str| application.contains(setting) || production.contains(setting);
        let has_pipeline = PIPELINES.iter().chain(&BUNDLERS).any(|gem| gems.has(gem));
        Ok(Some(Self {
            gems,
            has_database: ["rails/all", "active_record"].iter().any(|it| application.contains(it)),
            has_assets: has_pipeline && !application.contains("api_only = true"),
            database: Databases::read(&database),
            has_uploads: has_local_uploads(project, &production)?,
            has_own_key: sets("secret_key_base")
                || sets("require_master_key = true")
                || has_literal_key(&config)?,
            has_credentials: config.find(&["credentials.yml.enc", "credentials/"]).is_some(),
        }))
    }

    pub(super) fn assets(
        &self,
        project: &Project<'_>,
        request: &Request<'_>,
    ) -> RecipeResult<Option<Assets>> {
        if !project.has("package.json") {
            return Assets::find(project, request);
        }
        if BUNDLERS.iter().any(|gem| self.gems.has(gem)) {
            return Assets::without_build(project).map(Some);
        }
        match Assets::find(project, request)? {
            Some(assets) => Ok(Some(assets)),
            // Sprockets can read files from node_modules.
            None => Assets::without_build(project).map(|assets| {
                (self.has_assets && assets.has_runtime_dependencies).then_some(assets)
            }),
        }
    }

    pub(super) fn build(&self, draft: &mut Draft, project: &Project<'_>, request: &Request<'_>) {
        draft.ignored.extend(LOCAL.map(str::to_owned));
        draft.add("RUN mkdir -p log storage tmp/pids");
        if self.has_database && self.database.is_some() {
            database::add_completion(draft);
        }
        if self.has_assets {
            let mut command = "SECRET_KEY_BASE=${SECRET_KEY_BASE:-placeholder} ".to_owned();
            if let Some(adapter) = self.adapter().filter(|_| self.database.is_none()) {
                command += &format!("DATABASE_URL=${{DATABASE_URL:-{adapter}:placeholder}} ");
            }
            draft.depend_on_variables();
            draft.run_with_variables(&format!("{command}bundle exec rake assets:precompile"));
            draft.add("RUN rm -rf tmp/cache");
        }

        let mut advice = "Rails won't start without a secret key; add \
                          --env SECRET_KEY_BASE=$(openssl rand -hex 64)"
            .to_owned();
        if self.has_credentials {
            advice +=
                ", or --env RAILS_MASTER_KEY=$(cat config/master.key) to use your credentials";
        }
        let secret = NeededVariables::any_of(&["SECRET_KEY_BASE", "RAILS_MASTER_KEY"], &advice);
        draft.needed_variables.push(secret);
        if !self.has_own_key {
            let key = SecretKey::new("SECRET_KEY_BASE", KeyFormat::Hex, &["RAILS_MASTER_KEY"]);
            draft.secret_key = Some(key);
        }
        draft.storage = Storage {
            framework: Some(Framework::Rails),
            sqlite: self.sqlite(),
            uploads: if self.has_uploads { Uploads::OnDisk } else { Uploads::None },
            reads_url: true,
            ..Storage::default()
        };
        if self.has_database {
            self.check_database(draft, project, request);
        }
    }

    fn sqlite(&self) -> Sqlite {
        let databases =
            self.database.as_ref().filter(|_| self.has_database && self.gems.has("sqlite3"));
        databases.map_or(Sqlite::Unused, Databases::sqlite)
    }

    /// Only a project with the default database may lack the driver for a server.
    pub(super) fn missing_drivers(&self) -> Vec<Driver> {
        let mut drivers = vec![
            Driver { name: "postgres", gem: "pg", package: "postgresql-client" },
            Driver { name: "mysql", gem: "mysql2", package: "libmariadb3" },
        ];
        drivers.retain(|driver| {
            let has_other = driver.name == "mysql" && self.gems.has("trilogy");
            self.sqlite() == Sqlite::Default && !self.gems.has(driver.gem) && !has_other
        });
        drivers
    }

    /// Says where the databases other than the primary one are. Empty if there are none.
    pub(super) fn summary(&self) -> String {
        let variables = self.database.iter().flat_map(Databases::other_variables);
        match Vec::from_iter(variables).join(", ") {
            names if names.is_empty() => names,
            names => {
                format!("; its other databases follow the primary one, unless you set {names}")
            }
        }
    }

    fn adapter(&self) -> Option<&'static str> {
        let adapters = [
            ("pg", "postgresql"),
            ("mysql2", "mysql2"),
            ("trilogy", "trilogy"),
            ("sqlite3", "sqlite3"),
        ];
        adapters.into_iter().find(|(gem, _)| self.gems.has(gem)).map(|(_, adapter)| adapter)
    }

    fn check_database(&self, draft: &mut Draft, project: &Project<'_>, request: &Request<'_>) {
        if self.sqlite() == Sqlite::Unused {
            let names = &["DATABASE_URL", "DATABASE_HOST", "DB_HOST", "PGHOST", "POSTGRES_HOST"];
            let advice = "Rails needs a database; run `pontoon db add postgres:17`";
            draft.needed_variables.push(NeededVariables::any_of(names, advice));
        }
        if request.web.is_some() {
            draft.warn_about_migrations(project, "bundle exec rake db:prepare");
        }
    }
}

/// Active Storage only takes uploads once the app has its tables.
fn has_local_uploads(project: &Project<'_>, production: &str) -> RecipeResult<bool> {
    let mut services = production.lines().filter(|line| line.contains("active_storage.service "));
    if !services.any(|line| line.contains("local")) {
        return Ok(false);
    }
    let db = project.inside("db")?;
    let has_tables = |file| db.beginning(file).map(|text| text.contains("active_storage_blobs"));
    Ok(db.names_in("migrate")?.iter().any(|name| name.contains("active_storage"))
        || has_tables("schema.rb")?
        || has_tables("structure.sql")?)
}

/// Whether `secrets.yml` has a key for production that isn't read from a variable.
fn has_literal_key(config: &Project<'_>) -> RecipeResult<bool> {
    let secrets = without_comments(&config.text("secrets.yml")?);
    let production = secrets.split_once("production:").map_or("", |(_, rest)| rest);
    Ok(production.contains("secret_key_base") && !production.contains("SECRET_KEY_BASE"))
}

fn without_comments(text: &str) -> String {
    Vec::from_iter(text.lines().filter(|line| !line.trim_start().starts_with('#'))).join("\n")
}
