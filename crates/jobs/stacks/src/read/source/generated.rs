//! Gives a Dockerfile to a build that has none, and the service's settings to one that takes them.

#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pontoon_compose::{APP_SERVICE, ImageBuild, ProjectFiles};
use pontoon_image::Digest;
use pontoon_model::stack::{RECIPE_KEPT, is_generated_recipe};
use pontoon_recipe::{
    ARGUMENT_VARIABLES_HASH, Ancestor, DatabaseMode, PROCFILE, ProjectDirectory, Recipe, RecipeId,
    SECRET_VARIABLES, VARIABLE_DATABASE,
};

use super::Source;
use crate::read::source_tree::SourceTree;

/// A generated Dockerfile, with its list of ignored files.
pub type Generated = Recipe;

/// Where the Dockerfile of a build comes from.
pub(super) enum Origin {
    User,
    /// The project has a Dockerfile that was generated, and perhaps edited.
    Kept {
        dockerfile: String,
        ignored: String,
        /// What would be generated now, if the Dockerfile still places the app's data like that.
        recipe: Option<Recipe>,
    },
    /// The user's own Dockerfile still has the ignore list that was generated with it.
    Edited {
        dockerfile: String,
        ignored: String,
    },
    /// The Dockerfile is from `rails new`, and perhaps edited.
    Rails {
        dockerfile: String,
        /// The list beside it.
        ignored: Option<String>,
        recipe: Recipe,
    },
    /// The Dockerfile is from `rails new`, but the recipe can't read the project, for this reason.
    UnreadRails(String),
    Generated(Recipe),
}

impl Origin {
    /// The recipe that says what the app needs from its stack.
    pub(super) fn recipe(&self) -> Option<&Recipe> {
        match self {
            Self::Generated(recipe) | Self::Rails { recipe, .. } => Some(recipe),
            Self::Kept { recipe, .. } => recipe.as_ref(),
            Self::User | Self::UnreadRails(_) | Self::Edited { .. } => None,
        }
    }
}

pub(crate) struct Context<'c> {
    pub tree: &'c SourceTree,
    pub directory: &'c Path,
    /// Replaces the Procfile's `web` line, which an app with only workers lacks.
    pub web_command: Option<&'c str>,
}

impl ProjectDirectory for Context<'_> {
    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        // What a commit has despite this list was added on purpose.
        if Path::new(path).ends_with(".gitignore") && matches!(self.tree, SourceTree::Confined(_)) {
            return Ok(Vec::new());
        }
        if let Some(command) = self.web_command.filter(|_| path == PROCFILE) {
            return Ok(format!("web: {command}").into_bytes());
        }
        self.tree.read(&self.directory.join(path))
    }

    fn names(&self, directory: &str) -> io::Result<Vec<String>> {
        self.tree.names(&PathBuf::from_iter(&self.directory.join(directory)))
    }

    fn ancestor(&self, levels: usize) -> Option<Ancestor<'_>> {
        let directory = self.directory.ancestors().nth(levels)?;
        let path = self.directory.strip_prefix(directory).ok()?.to_str()?.to_owned();
        let files = Box::new(Context { tree: self.tree, directory, web_command: None });
        Some(Ancestor { files, path })
    }
}

impl Context<'_> {
    fn generate(&self, earlier: Option<&RecipeId>) -> Result<Recipe, String> {
        let earlier = earlier.filter(|recipe| is_generated_recipe(&recipe.name)).cloned();
        pontoon_recipe::generate(self, &earlier.unwrap_or_default()).map_err(|why| {
            format!(
                "cannot generate a Dockerfile: {why}. To get a Dockerfile that you can edit, run \
                 `pontoon dockerfile --starter --write`"
            )
        })
    }

    fn text(&self, path: &Path) -> Result<Option<String>, String> {
        match self.tree.read_text(path) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("read {}: {error}", self.tree.shown(path))),
        }
    }

    /// `earlier` is the recipe of the service's last build, if it has had one.
    fn origin(&self, wanted: &ImageBuild, earlier: Option<&RecipeId>) -> Result<Origin, String> {
        let path = &wanted.build.dockerfile;
        let lower_case = self.directory.join("dockerfile");
        // A context or a named Dockerfile that is missing is reported by the build.
        let is_default = !wanted.build.names_dockerfile;
        let dockerfile = match wanted.build.inline_dockerfile.clone() {
            Some(text) => Some(text),
            None => match self.text(path) {
                Ok(None) if is_default => self.text(&lower_case)?,
                Ok(text) => text,
                Err(_) => return Ok(Origin::User),
            },
        };

        match dockerfile {
            Some(dockerfile) if pontoon_recipe::takes_inputs(&dockerfile) => {
                let places_data = dockerfile.contains(VARIABLE_DATABASE);
                let recipe = places_data.then(|| self.generate(None).ok()).flatten();
                Ok(Origin::Kept { dockerfile, ignored: self.ignore_list(path)?, recipe })
            }
            None if is_default && self.tree.context(self.directory).is_ok() => {
                self.check_none_is_meant(path, earlier)?;
                self.generate(earlier).map(Origin::Generated)
            }
            Some(dockerfile) if wanted.build.inline_dockerfile.is_none() => {
                let list = self.text(&path.with_added_extension("dockerignore"))?;
                Ok(match list {
                    Some(ignored) if ignored.contains(&private_lines(&[])) => {
                        Origin::Edited { dockerfile, ignored }
                    }
                    ignored if pontoon_recipe::is_rails_dockerfile(&dockerfile) => {
                        let recipe = pontoon_recipe::generate(self, &RecipeId::default());
                        match recipe.map(Recipe::with_rails_dockerfile) {
                            Ok(Some(recipe)) => Origin::Rails { dockerfile, ignored, recipe },
                            Ok(None) => Origin::User,
                            Err(why) => Origin::UnreadRails(why.to_string()),
                        }
                    }
                    _ => Origin::User,
                })
            }
            _ => Ok(Origin::User),
        }
    }

    fn ignore_list(&self, dockerfile: &Path) -> Result<String, String> {
        if let Some(list) = self.text(&dockerfile.with_added_extension("dockerignore"))? {
            return Ok(list);
        }
        let shared = self.text(&self.directory.join(".dockerignore"))?;
        Ok(pontoon_recipe::default_ignore_list(&shared.unwrap_or_default()))
    }

    /// Refuses to replace a Dockerfile that is missing by mistake.
    fn check_none_is_meant(&self, path: &Path, earlier: Option<&RecipeId>) -> Result<(), String> {
        let advice = "or generate one with `pontoon dockerfile --write`";
        let path = self.tree.shown(path);
        if earlier.is_some_and(|recipe| !is_generated_recipe(&recipe.name)) {
            return Err(format!(
                "{path} is missing, but the last build used it; restore it, {advice}. To deploy a \
                 directory without a Dockerfile, add --reset dockerfile"
            ));
        }

        let names = self.names("").map_err(|error| format!("read {path}: {error}"))?;
        let is_dockerfile = |name: &&String| {
            name.split('.')
                .any(|part| ["dockerfile", "containerfile"].contains(&&*part.to_lowercase()))
                && !name.ends_with("ignore")
        };
        match names.iter().find(is_dockerfile) {
            Some(name) if earlier.is_none() => Err(format!(
                "{path} is missing; select {name} with --dockerfile or in the Compose file, \
                 {advice}"
            )),
            _ => Ok(()),
        }
    }
}

impl Source<'_> {
    /// The Dockerfile that the project's directory gets if it has none.
    ///
    /// # Errors
    /// Why the project needs a change, or a Dockerfile of its own.
    pub async fn generate(&self) -> Result<Generated, String> {
        let earlier = self.earlier_recipe(APP_SERVICE);
        let settings = self.earlier.app.clone().unwrap_or_default();
        let worker = self.read_procfile(&settings).await?.sole_worker().map(str::to_owned);
        self.with_files(move |options, tree| {
            Context { tree, directory: &options.directory, web_command: worker.as_deref() }
                .generate(earlier.as_ref())
        })
        .await
    }

    pub(super) async fn origin(&self, wanted: &ImageBuild) -> Result<Origin, String> {
        let build = wanted.clone();
        let earlier = self.earlier_recipe(&wanted.service);
        let origin = self.with_files(move |_, tree| {
            let web_command = build.worker_command.as_deref();
            Context { tree, directory: &build.build.context, web_command }
                .origin(&build, earlier.as_ref())
        });
        origin.await.map_err(|why| format!("build {}: {why}", wanted.service))
    }

    /// Completes a build, unless its Dockerfile is the user's own. Returns the recipe to remember.
    pub(super) fn complete(
        &self,
        wanted: &mut ImageBuild,
        origin: Origin,
        note: &mut (dyn FnMut(&str) + Send),
    ) -> Result<RecipeId, String> {
        let service = wanted.service.clone();
        let failed = |why: String| format!("build {service}: {why}");
        let private = wanted.private_paths();

        let (dockerfile, ignored, id) = match origin {
            Origin::User => return Ok(RecipeId::default()),
            Origin::UnreadRails(why) => {
                return skip_rails_steps(wanted, &why)
                    .map(|()| RecipeId::default())
                    .map_err(failed);
            }
            Origin::Rails { dockerfile, ignored, recipe } => {
                let completed =
                    recipe.complete_rails_dockerfile(&dockerfile, &wanted.inputs.variables);
                if let Some(completed) = completed.map_err(failed)? {
                    note("found Rails's Dockerfile; adding steps that connect its databases");
                    (wanted.build.inline_dockerfile, wanted.build.ignored) =
                        (Some(completed), ignored);
                }
                return Ok(RecipeId::default());
            }
            Origin::Edited { dockerfile, ignored } => {
                wanted.build.inline_dockerfile = Some(dockerfile);
                // The user's later exceptions still win.
                let lines = private_lines(&private);
                wanted.build.ignored = Some(ignored.replacen(&private_lines(&[]), &lines, 1));
                return Ok(RecipeId::default());
            }
            Origin::Kept { dockerfile, ignored, .. } => {
                (dockerfile, ignored, RecipeId::named(RECIPE_KEPT))
            }
            Origin::Generated(recipe) => {
                note(&format!("no Dockerfile: found {}", recipe.summary));
                wanted.build.notices.extend(recipe.warnings);
                if !wanted.has_pre_deploy {
                    wanted.build.notices.extend(recipe.migration_warning);
                }
                let is_set = |name: &str| wanted.inputs.variables.contains_key(name);
                let missing = recipe.needed_variables.iter().filter_map(|it| it.warning(is_set));
                wanted.build.notices.extend(missing);
                for file in recipe.env_files.iter().filter(|file| !private.contains(file)) {
                    note(&format!(
                        "{file} is not copied into the image; to use its environment variables, \
                         add --env-file, or `env_file` in a Compose file"
                    ));
                }
                (recipe.dockerfile, recipe.ignored, recipe.id)
            }
        };

        use_workspace_root(wanted, pontoon_recipe::context_levels(&dockerfile));
        let private = wanted.private_paths();
        wanted.build.inline_dockerfile = Some(dockerfile);
        wanted.build.ignored = Some(pontoon_recipe::without_private_files(&ignored, &private));
        self.add_inputs(wanted).map_err(failed)?;
        Ok(id)
    }

    fn earlier_recipe(&self, service: &str) -> Option<RecipeId> {
        let built = self.earlier.builds.get(service)?;
        Some(RecipeId { name: built.recipe.clone(), revision: built.recipe_revision })
    }

    fn add_inputs(&self, wanted: &mut ImageBuild) -> Result<(), String> {
        let ImageBuild { build, inputs, .. } = wanted;
        // The Dockerfile declares none of the user's arguments.
        inputs.variables.extend(build.arguments.clone());
        inputs.variables.extend(self.earlier.build_args.clone());
        for (name, value) in inputs.arguments() {
            build.arguments.entry(name).or_insert(value);
        }

        let script = inputs.script()?;
        // Only the build stage declares the hash, so the image does not have it.
        let hashed = format!("{}/{}\n{script}", self.stack.namespace, self.stack.name);
        let hash = Digest::of(hashed.as_bytes()).to_string();
        build.arguments.insert(ARGUMENT_VARIABLES_HASH.to_owned(), hash);
        build.secrets.insert(SECRET_VARIABLES.to_owned(), script.into_bytes());
        Ok(())
    }
}

/// Warns that Rails's Dockerfile is built as it is. Fails if the app depends on the added steps,
/// because it could start on another database without them.
fn skip_rails_steps(wanted: &mut ImageBuild, why: &str) -> Result<(), String> {
    let problem =
        format!("cannot give Rails's Dockerfile a database, a volume and a secret key: {why}");
    match DatabaseMode::of(&wanted.inputs.variables) {
        Some(DatabaseMode::Server | DatabaseMode::Sqlite) => return Err(problem),
        Some(DatabaseMode::Temporary) => {}
        None => wanted.build.notices.push(problem),
    }
    Ok(())
}

/// The lines with which a generated ignore list ends, and those for these paths.
fn private_lines(paths: &[String]) -> String {
    pontoon_recipe::without_private_files("", paths)
}

/// Moves the context up from an app's directory, unless a Compose file has already done that.
fn use_workspace_root(wanted: &mut ImageBuild, levels: usize) {
    let build = &mut wanted.build;
    if build.dockerfile.parent() == Some(&*build.context)
        && let Some(root) = build.context.ancestors().nth(levels)
    {
        build.context = root.to_owned();
    }
}
