//! Reads the Procfile of an app that is about to be built.

use std::collections::BTreeMap;

use pontoon_compose::ImageBuild;
use pontoon_recipe::{Procfile, RecipeId};
use pontoon_stack_types::{AppProcesses, AppSettings, Stack, StackVersion};

use super::embedded::embedded_values;
use super::generated::{Context, Origin};
use super::processes::ProcessChoice;
use super::{Source, SourceBuilder};
use crate::read::source_tree::SourceTree;

/// What a version stores with the image of a build.
pub(super) struct CompletedBuild {
    pub recipe: RecipeId,
    pub processes: Option<AppProcesses>,
    pub embedded: BTreeMap<String, String>,
}

impl Source<'_> {
    /// Assumes that a stack with an earlier web service serves requests.
    pub(super) async fn read_procfile<'c>(
        &'c self,
        settings: &'c AppSettings,
    ) -> Result<ProcessChoice<'c>, String> {
        let read = self.with_files(|options, tree| {
            let context = Context { tree, directory: &options.directory, web_command: None };
            Procfile::read(&context).map_err(|error| error.to_string())
        });
        let earlier = self.earlier.processes();
        let procfile = match read.await {
            Ok(procfile) => procfile,
            Err(why) if settings.procfile.unwrap_or(earlier.is_some()) => return Err(why),
            // If a Dockerfile has to be generated, that reports the error.
            Err(_) => Procfile::default(),
        };
        let omitted_web = earlier.is_some_and(|processes| processes.omits_web);
        Ok(ProcessChoice {
            procfile,
            stack: self.stack,
            settings,
            earlier: self.earlier,
            is_serving: !self.earlier.builds.is_empty() && !omitted_web,
            is_from_git: matches!(self.tree, SourceTree::Confined(_)),
        })
    }

    /// Like [`Self::read_procfile`], but knows if the web service has never run.
    pub(super) async fn choose_processes<'c>(
        &'c self,
        settings: &'c AppSettings,
        builder: &mut (dyn SourceBuilder + Send),
    ) -> Result<ProcessChoice<'c>, String> {
        let mut choice = self.read_procfile(settings).await?;
        if choice.is_serving && choice.procfile.web.is_none() && !choice.procfile.others.is_empty()
        {
            let host = builder.data_options().host;
            let cache = host.view.read();
            let stack = cache.get::<Stack>(Some(&self.stack.namespace), &self.stack.name);
            choice.is_serving =
                self.earlier.stopped || stack.is_some_and(|stack| !stack.status.urls.is_empty());
        }
        Ok(choice)
    }

    /// Like [`Self::complete`], and adds to the `version` what the build's recipe needs.
    pub(super) async fn complete_app(
        &self,
        wanted: &mut ImageBuild,
        choice: Option<&ProcessChoice<'_>>,
        version: &mut StackVersion,
        builder: &mut (dyn SourceBuilder + Send),
    ) -> Result<CompletedBuild, String> {
        wanted.worker_command = choice.and_then(ProcessChoice::sole_worker).map(str::to_owned);
        let origin = match self.origin(wanted).await? {
            // A Compose file says itself what its services get.
            Origin::Rails { .. } | Origin::UnreadRails(_) if version.app.is_none() => Origin::User,
            origin => origin,
        };
        let is_generated = !matches!(origin, Origin::Rails { .. });
        if let Some(recipe) = origin.recipe() {
            let additions = self.provide_for(recipe, wanted, version, builder).await;
            let additions = additions.map_err(|why| format!("{}: {why}", wanted.service))?;
            additions.add_to_build(&mut wanted.inputs);
            additions.add_to_version(version);
        }

        let declared = wanted.clone();
        let recipe = self.complete(wanted, origin, &mut |text| builder.note(text))?;
        let embedded =
            embedded_values(&declared, &self.earlier.build_args, !recipe.name.is_empty());
        let build = &mut wanted.build;
        let generated = build.inline_dockerfile.as_deref().filter(|_| is_generated);
        let processes = match choice {
            Some(choice) => choice.resolve(generated, &mut build.notices),
            None => Ok(None),
        };
        let processes = processes.map_err(|error| error.to_string())?;
        Ok(CompletedBuild { recipe, processes, embedded })
    }
}
