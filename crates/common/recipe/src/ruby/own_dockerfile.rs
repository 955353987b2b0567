//! Completes the Dockerfile from `rails new`. It relies on Kamal for its volume and its key, and
//! only connects the primary database to `DATABASE_URL`.

use super::database::completion;
use super::gems::add_gem;
use crate::detect::Recipe;
use crate::storage::{self, DatabaseMode, Framework, Variables};

/// Whether `rails new` has written this Dockerfile. The user may have edited it.
#[must_use]
pub fn is_rails_dockerfile(dockerfile: &str) -> bool {
    dockerfile.lines().rfind(|line| is_instruction(line, "WORKDIR")).map(str::trim)
        == Some("WORKDIR /rails")
}

impl Recipe {
    /// This recipe for a project that is built with Rails's Dockerfile. `None` if it isn't a Rails
    /// app.
    #[must_use]
    pub fn with_rails_dockerfile(mut self) -> Option<Self> {
        self.storage.has_rails_dockerfile = true;
        (self.storage.framework == Some(Framework::Rails)).then_some(self)
    }

    /// Adds the steps that connect the app's databases. `None` if the Dockerfile stays as it is,
    /// as for an app without a [`DatabaseMode`].
    ///
    /// # Errors
    /// If the app lacks a driver that needs a compiler, which the image's last stage doesn't have.
    pub fn complete_rails_dockerfile(
        &self,
        dockerfile: &str,
        variables: &Variables,
    ) -> Result<Option<String>, String> {
        let (mode, completion) = (DatabaseMode::of(variables), completion());
        // The generated Dockerfile has exactly the steps and drivers that the project lacks.
        if mode.is_none() || !self.dockerfile.contains(&completion[0]) {
            return Ok(None);
        }
        let lacks = |gem| self.dockerfile.contains(&add_gem(gem));

        let mut last_stage =
            dockerfile.lines().rev().take_while(|line| !is_instruction(line, "FROM"));
        let user = last_stage.find(|line| is_instruction(line, "USER"));
        let mut steps = vec![dockerfile.trim_end().to_owned()];
        steps.extend(user.map(|_| "USER 0:0".to_owned()));
        match storage::driver(variables).filter(|_| mode == Some(DatabaseMode::Server)) {
            // This gem comes compiled, with its own libpq.
            Some("postgres") if lacks("pg") => steps.push(format!(
                "RUN {} && BUNDLE_DEPLOYMENT=false BUNDLE_FROZEN=false bundle install",
                add_gem("pg")
            )),
            Some("mysql") if lacks("mysql2") => {
                return Err("the app has no driver for the MySQL database in DATABASE_URL; run \
                            `bundle add trilogy`"
                    .to_owned());
            }
            _ => {}
        }
        steps.extend(completion);
        steps.extend(user.map(str::to_owned));
        Ok(Some(steps.join("\n") + "\n"))
    }
}

fn is_instruction(line: &str, name: &str) -> bool {
    line.split_whitespace().next().is_some_and(|word| word.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inputs::BuildInputs;
    use crate::storage::StorageRequest;
    use crate::tests::python::DJANGO;
    use crate::tests::recipe;
    use crate::tests::ruby::RAILS;

    const DOCKERFILE: &str =
        "FROM ruby AS base\nWORKDIR /rails\nFROM base\nUSER 1000:1000\nCMD [\"./bin/thrust\"]\n";

    fn complete(gemfile: &str, mode: &str, url: &str) -> Result<Option<String>, String> {
        let recipe = recipe(&[RAILS, &[("Gemfile", gemfile)]].concat());
        let variables = [(storage::VARIABLE_DATABASE, mode), ("DATABASE_URL", url)];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        recipe.complete_rails_dockerfile(DOCKERFILE, &variables.into())
    }

    #[test]
    fn the_app_gets_its_databases_and_keeps_its_user() {
        let (sqlite, url) = ("gem 'rails'\ngem 'sqlite3'", "postgresql://db/app");
        for (gemfile, mode, adds_driver) in [
            (sqlite, "server", true),
            (sqlite, "sqlite", false),
            ("gem 'rails'\ngem 'sqlite3'\ngem 'pg'", "server", false),
        ] {
            let text = complete(gemfile, mode, url).unwrap().unwrap();
            assert!(text.starts_with(DOCKERFILE) && text.ends_with("\nUSER 1000:1000\n"), "{text}");
            assert!(text.contains("config/pontoon_database.rb"), "{text}");
            assert_eq!(text.contains("bundle install"), adds_driver, "{text}");
        }

        let variables = [(storage::VARIABLE_DATABASE.to_owned(), "sqlite".to_owned())].into();
        let inherited = "FROM a\nUSER builder\nFROM b\nWORKDIR /rails\n";
        let text = recipe(RAILS).complete_rails_dockerfile(inherited, &variables).unwrap().unwrap();
        assert_eq!(text.matches("USER").count(), 1, "the base image chooses the user: {text}");

        assert_eq!(complete(sqlite, "", url), Ok(None), "an existing app's image doesn't change");
        let error = complete(sqlite, "server", "mysql://db/app").unwrap_err();
        assert!(error.contains("bundle add trilogy"), "{error}");
    }

    #[test]
    fn only_a_new_app_gets_a_volume_from_its_build() {
        assert_eq!(recipe(&DJANGO).with_rails_dockerfile(), None);
        let storage = recipe(RAILS).with_rails_dockerfile().unwrap().storage;
        let inputs = &BuildInputs::default();
        let plan = |is_first_deploy| {
            let request = StorageRequest {
                inputs,
                is_first_deploy,
                has_compose_file: false,
                is_preview: false,
                may_have_data: false,
            };
            storage.plan(&request).unwrap()
        };

        assert_eq!(plan(true).volume, Some("/rails/storage"));
        assert_eq!(plan(false), storage::StoragePlan::default(), "the deployment moves its files");
    }
}
