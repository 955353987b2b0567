//! Checks a Rails app that has the Dockerfile from `rails new`. That image relies on Kamal for its
//! volume, and gets nothing that a generated one does.

use std::path::Path;

use super::gems::add_gem;
use crate::detect::Recipe;
use crate::storage::{self, DatabaseMode, Framework, Sqlite, StorageRequest, Uploads};

const STORAGE: &str = "/rails/storage";
const LOSS: &str = "with Rails's own Dockerfile, each deploy or restart loses";
const GENERATE: &str = "delete the Dockerfile, so that Pontoon generates one and sets up the \
                        database, a volume and a secret key";

/// Whether `rails new` has written this Dockerfile. The user may have edited it.
#[must_use]
pub fn is_rails_dockerfile(dockerfile: &str) -> bool {
    dockerfile.lines().any(|line| line.trim() == "WORKDIR /rails")
}

impl Recipe {
    /// The warnings for a project that is built with Rails's Dockerfile instead of this recipe.
    ///
    /// # Errors
    /// If a first deploy couldn't connect to its database, or would start to lose data.
    pub fn check_rails_dockerfile(
        &self,
        request: &StorageRequest<'_>,
    ) -> Result<Vec<String>, String> {
        let variables = &request.inputs.variables;
        if self.storage.framework != Some(Framework::Rails)
            || DatabaseMode::of(variables) == Some(DatabaseMode::Temporary)
            || request.is_preview
            || request.has_compose_file
        {
            return Ok(Vec::new());
        }

        let gem = storage::driver(variables).map(|it| if it == "mysql" { "mysql2" } else { "pg" });
        // The recipe adds exactly the drivers that the Gemfile lacks.
        let missing = gem.filter(|gem| self.dockerfile.contains(&add_gem(gem)));
        if let Some(gem) = missing.filter(|_| request.is_first_deploy) {
            return Err(format!(
                "Rails's own Dockerfile installs no driver for DATABASE_URL; {GENERATE}. To keep \
                 the Dockerfile, run `bundle add {gem}`"
            ));
        }

        let advice = format!("add --volume storage:{STORAGE}");
        match (self.lost_data(request), request.is_first_deploy) {
            (Some(data), true) => Err(format!(
                "{LOSS} {data}; {GENERATE}. To keep the Dockerfile, {advice} --env \
                 RAILS_MASTER_KEY=$(cat config/master.key). If you don't need that data, set the \
                 variable {}=temporary",
                storage::VARIABLE_DATABASE
            )),
            (Some(data), false) => {
                Ok(vec![format!("{LOSS} {data}; to keep future data, {advice}")])
            }
            (None, true) => {
                let is_set = |name: &str| variables.contains_key(name);
                Ok(self.needed_variables.iter().filter_map(|it| it.warning(is_set)).collect())
            }
            (None, false) => Ok(Vec::new()),
        }
    }

    fn lost_data(&self, request: &StorageRequest<'_>) -> Option<&'static str> {
        let mut mounts = request.inputs.mounts.iter().map(Path::new);
        if mounts.any(|mount| mount.starts_with("/rails")) {
            return None;
        }
        let has_url = storage::value(&request.inputs.variables, "DATABASE_URL").is_some();
        if self.storage.sqlite == Sqlite::Default && !has_url {
            return Some("the SQLite database and any uploads");
        }
        (self.storage.uploads == Uploads::OnDisk).then_some("the uploads")
    }
}
