//! What a Rails app needs besides its gems: compiled assets, a secret key and a database.

use super::gems::Gems;
use crate::draft::Draft;
use crate::ignore;
use crate::node::Assets;
use crate::project::{Project, RecipeResult};
use crate::request::Request;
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
    /// The `production` section of `config/database.yml`, if the project has that file.
    database: Option<String>,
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
        let has_pipeline = PIPELINES.iter().chain(&BUNDLERS).any(|gem| gems.has(gem));
        Ok(Some(Self {
            gems,
            has_database: ["rails/all", "active_record"].iter().any(|it| application.contains(it)),
            has_assets: has_pipeline && !application.contains("api_only = true"),
            database: database.split_once("production:").map(|(_, rest)| rest.to_owned()),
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
        if self.has_database {
            self.check_database(draft, project, request);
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
        let production = self.database.as_deref().unwrap_or_default();
        if !production.contains(".sqlite3") {
            let names = &["DATABASE_URL", "DATABASE_HOST", "DB_HOST", "PGHOST", "POSTGRES_HOST"];
            let advice = "Rails needs a database; add --env DATABASE_URL=URL";
            draft.needed_variables.push(NeededVariables::any_of(names, advice));
        } else if !production.contains("storage/") {
            if request.volumes.is_empty() {
                draft.warn(
                    "each deploy or restart loses the SQLite database; add --volume \
                     data:/app/storage --env DATABASE_URL=sqlite3:storage/production.sqlite3",
                );
            }
        } else if !request.is_on_volume("/app/storage") {
            draft.warn(
                "each deploy or restart loses the SQLite database and uploads; to keep them, add \
                 --volume data:/app/storage",
            );
        }

        if request.web.is_some() {
            draft.warn_about_migrations(project, "bundle exec rake db:prepare");
        }
    }
}

fn without_comments(text: &str) -> String {
    Vec::from_iter(text.lines().filter(|line| !line.trim_start().starts_with('#'))).join("\n")
}
