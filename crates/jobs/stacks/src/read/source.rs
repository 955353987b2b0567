//! Makes a version of a stack from its source. A manager does that for a client's directory, and
//! the leader for a commit.

pub(crate) mod development;
pub(crate) mod embedded;
pub(crate) mod generated;
mod processes;
mod procfile;
pub(crate) mod shared;
mod storage;
pub(crate) mod uploads;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use pontoon_build_wire::{BuildOrder, BuildSummary, LocalBuild};
use pontoon_compose::{
    BuildSource, ComposeError, DeploymentInputs, ImageBuild, ProjectOptions, ProjectPath,
};
use pontoon_model::stack::{StackName, build_prefix};
use pontoon_recipe::{ARGUMENT_PORT, private_patterns};
use pontoon_stack_types::{ServiceImage, StackVersion, VARIABLE_COMMIT};

use self::processes::ProcessChoice;
use self::procfile::CompletedBuild;
use self::shared::{FinishedBuilds, retag};
use crate::read::host::DataOptions;
use crate::read::reader::StackReader;
use crate::read::source_tree::SourceTree;
use crate::read::{project_paths, takeover};

/// The name of the context among a build's directories.
const CONTEXT: &str = "";

pub(crate) fn repository(stack: &StackName, service: &str) -> String {
    let words = service.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let name = Vec::from_iter(words).join("-").to_lowercase();
    build_prefix(&stack.namespace, &stack.name) + if name.is_empty() { "service" } else { &name }
}

/// Reads a Dockerfile, and its own list of ignored files if it has one.
fn read_dockerfile(tree: &SourceTree, path: &Path, build: &mut LocalBuild) -> Result<(), String> {
    let text = tree.read_text(path).or_else(|error| match error.kind() {
        ErrorKind::NotFound if path.ends_with("Dockerfile") => {
            tree.read_text(&path.with_file_name("dockerfile"))
        }
        _ => Err(error),
    });
    build.order.dockerfile = text.map_err(|error| format!("read {}: {error}", tree.shown(path)))?;

    let list = path.with_added_extension("dockerignore");
    build.ignored = match tree.read_text(&list) {
        // Without its list, the image would get the files that it hides.
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(format!("read {}: {error}", tree.shown(&list)));
        }
        text => text.ok(),
    };
    Ok(())
}

/// The build of a service, without a name for its image.
///
/// # Errors
/// If its Dockerfile or a context is missing.
fn build_of(tree: &SourceTree, wanted: &ImageBuild) -> Result<LocalBuild, String> {
    let from = wanted.build.clone();
    let mut build = LocalBuild {
        order: BuildOrder {
            target: from.target,
            arguments: from.arguments,
            labels: from.labels,
            ignores_cache: from.ignores_cache,
            pulls: from.pulls,
            network: from.network,
            extra_hosts: from.extra_hosts,
            ..BuildOrder::default()
        },
        directories: [(CONTEXT.to_owned(), tree.context(&from.context)?)].into(),
        ignored: from.ignored,
        secrets: from.secrets,
        is_temporary: matches!(tree, SourceTree::Confined(_)),
        ..LocalBuild::default()
    };

    for (name, source) in from.contexts {
        match source {
            BuildSource::Directory(path) => {
                drop(build.directories.insert(name, tree.context(&path)?))
            }
            BuildSource::Image(image) | BuildSource::Service(image) => {
                drop(build.order.aliases.insert(name, image))
            }
        }
    }
    match from.inline_dockerfile {
        Some(text) => build.order.dockerfile = text,
        None => read_dockerfile(tree, &from.dockerfile, &mut build)?,
    }
    Ok(build)
}

/// What each context of a build must ignore to lack these files, and the usual files of variables.
fn patterns_by_context(wanted: &ImageBuild, files: &[PathBuf]) -> BTreeMap<String, String> {
    let patterns = |context: &Path| {
        if context.iter().any(|part| part == ".envs") {
            return "*".to_owned();
        }
        let inside = files.iter().flat_map(|path| path.strip_prefix(context));
        private_patterns(&Vec::from_iter(inside.map(|path| path.display().to_string())))
    };

    let mut all = BTreeMap::from([(CONTEXT.to_owned(), patterns(&wanted.build.context))]);
    for (name, source) in &wanted.build.contexts {
        if let BuildSource::Directory(path) = source {
            all.insert(name.clone(), patterns(path));
        }
    }
    all
}

/// Names the image of a build, and lets its Dockerfile use the images that were `built` before.
fn with_names(
    mut build: LocalBuild,
    repository: String,
    built: &BTreeMap<String, String>,
) -> LocalBuild {
    build.order.repository = Some(repository);
    let mut aliases = built.clone();
    for (name, image) in std::mem::take(&mut build.order.aliases) {
        aliases.insert(name, built.get(&image).cloned().unwrap_or(image));
    }
    aliases.retain(|name, _| !build.directories.contains_key(name));
    build.order.aliases = aliases;
    build
}

/// Has the images of a source built.
pub trait SourceBuilder {
    fn note(&mut self, text: &str);

    fn data_options(&self) -> DataOptions;

    /// Marks a failure from here on as temporary.
    fn allow_retry(&mut self) {}

    /// The digests, by tag, of the base images that the build for a repository keeps.
    fn kept_bases(&self, _repository: &str) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    fn build(&mut self, build: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>>;
}

/// The images to build, the paths to upload, and the version without either.
type Project = (Vec<ImageBuild>, Vec<ProjectPath>, StackVersion);

/// The source of a stack.
pub struct Source<'s> {
    pub stack: &'s StackName,
    pub tree: &'s SourceTree,
    pub options: &'s ProjectOptions,
    /// The version whose variables and settings the new one gets.
    pub earlier: &'s StackVersion,
    /// Empty outside of a repository.
    pub commit: &'s str,
}

impl Source<'_> {
    /// Reads the project, and builds its images.
    ///
    /// # Errors
    /// What is wrong in the files, or why a build has failed.
    pub async fn build(
        &self,
        builder: &mut (dyn SourceBuilder + Send),
    ) -> Result<StackVersion, String> {
        let (builds, paths, mut version) = self.read_with_volumes(builder).await?;
        self.commit.clone_into(&mut version.commit);
        let settings = version.app.clone();
        let choice = match settings.as_ref().filter(|_| !builds.is_empty()) {
            Some(settings) => Some(self.choose_processes(settings, builder).await?),
            None => None,
        };
        version.builds = self.build_images(builds, choice.as_ref(), &mut version, builder).await?;

        let desired =
            StackReader::desired(self.stack, &version, DeploymentInputs::default()).await?;
        let data = builder.data_options();
        version.takeover = takeover::find(&data, &desired, &paths).await?;
        let namespace = &self.stack.namespace;
        if paths.iter().any(|path| uploads::offline_node(&data.host, namespace, path).is_some()) {
            builder.allow_retry();
        }
        uploads::receive(self, &data, &paths, &mut version, &mut |text| builder.note(text)).await?;
        Ok(version)
    }

    async fn build_images(
        &self,
        builds: Vec<ImageBuild>,
        choice: Option<&ProcessChoice<'_>>,
        version: &mut StackVersion,
        builder: &mut (dyn SourceBuilder + Send),
    ) -> Result<BTreeMap<String, ServiceImage>, String> {
        let mut images = BTreeMap::new();
        // Identical builds are shared only if they keep the same base images.
        let mut by_bases = BTreeMap::<BTreeMap<String, String>, FinishedBuilds>::new();
        // The builds so far, by the names under which later Dockerfiles know them.
        let mut built: BTreeMap<String, String> = BTreeMap::new();
        for mut wanted in builds {
            let service = &wanted.service.clone();
            builder.note(&format!("building {service}"));
            let CompletedBuild { recipe, processes, embedded } =
                self.complete_app(&mut wanted, choice, version, builder).await?;
            wanted
                .build
                .notices
                .iter()
                .for_each(|notice| builder.note(&format!("warning: {notice}")));
            if !wanted.build.tags.is_empty() {
                builder.note(&format!(
                    "warning: the `tags` of {service} have no effect: stacks tag their images \
                     automatically"
                ));
            }

            let failed = |why: String| format!("build {service}: {why}");
            let alias = wanted.image.clone();
            let mut build = self.prepare(wanted).await.map_err(failed)?;
            self.add_arguments(&mut build.order);
            let port = build.order.arguments.get(ARGUMENT_PORT).and_then(|port| port.parse().ok());

            let repository = repository(self.stack, service);
            let finished = by_bases.entry(builder.kept_bases(&repository)).or_default();
            let name_of = |summary: &BuildSummary| {
                summary.names.last().map(ToString::to_string).unwrap_or_default()
            };
            let (image, summary) = if let Some(summary) = finished.find(&build) {
                let host = builder.data_options().host;
                (retag(&host, &name_of(&summary), &repository).await.map_err(failed)?, summary)
            } else {
                let named = with_names(build.clone(), repository, &built);
                let summary = builder.build(named).await.map_err(failed)?;
                finished.add(build, summary.clone());
                (name_of(&summary), summary)
            };
            built.insert(alias, image.clone());

            let BuildSummary { architecture, ports, base_images, .. } = summary;
            // The base image of a generated Dockerfile may expose another port.
            let ports = port.filter(|port| ports.contains(port)).map_or(ports, |port| vec![port]);
            // The commit alone must not replace the tasks of a service that it has not changed.
            let same = self.earlier.builds.get(service).filter(|earlier| earlier.image == image);
            let commit = same.map_or(self.commit, |same| &same.commit).to_owned();
            images.insert(
                service.clone(),
                ServiceImage {
                    image,
                    architecture,
                    ports,
                    commit,
                    recipe: recipe.name,
                    recipe_revision: recipe.revision,
                    embedded: Some(embedded),
                    base_images,
                    processes,
                },
            );
        }
        Ok(images)
    }

    /// Reads the project so that each path stays in the volume that has its data.
    async fn read_with_volumes(
        &self,
        builder: &mut (dyn SourceBuilder + Send),
    ) -> Result<Project, String> {
        let mut settings = self.settings();
        let (builds, paths, version) = self.read(settings.clone()).await?;
        let existing = match paths.is_empty() {
            true => Vec::new(),
            false => project_paths::overlapping(
                self.stack,
                &paths,
                &builder.data_options().host.view.read(),
            ),
        };
        if existing.iter().all(|key| version.project_volumes.contains_key(key)) {
            return Ok((builds, paths, version));
        }
        for key in existing {
            settings.project_volumes.entry(key).or_default();
        }
        self.read(settings).await
    }

    /// The settings of the earlier version.
    fn settings(&self) -> StackVersion {
        let mut settings = self.earlier.clone();
        // New files end these variables, so the shell's values are needed again.
        let kept = &self.earlier.controls.kept_variables;
        settings.variables.retain(|name, _| !kept.contains(name));
        settings
    }

    /// Reads the files that [`Self::build`] would read, and returns the build contexts. It ignores
    /// errors, which may only be due to the stack's missing variables.
    pub async fn scan(&self) -> Vec<PathBuf> {
        let name = self.stack.clone();
        let settings = self.earlier.clone();
        let builds = self.with_files(move |options, tree| {
            pontoon_compose::scan(&name, options, tree, &settings).map_err(|why| why.to_string())
        });

        let mut contexts = Vec::new();
        for mut wanted in builds.await.unwrap_or_default() {
            if let Ok(origin) = self.origin(&wanted).await
                && self.complete(&mut wanted, origin, &mut |_| ()).is_ok()
                && let Ok(build) = self.prepare(wanted).await
            {
                contexts.extend(build.directories.into_values());
            }
        }
        contexts
    }

    /// A directory's files of variables may be those of production, so its previews lack them.
    async fn prepare(&self, wanted: ImageBuild) -> Result<LocalBuild, String> {
        let hidden = pontoon_compose::hidden_from_preview(self.options, self.earlier);
        self.with_files(move |_, tree| {
            let mut build = build_of(tree, &wanted)?;
            if let Some(hidden) = &hidden {
                build.hidden = patterns_by_context(&wanted, hidden);
            }
            Ok(build)
        })
        .await
    }

    fn add_arguments(&self, order: &mut BuildOrder) {
        order.arguments.extend(self.earlier.build_args.clone());
        if !self.commit.is_empty() {
            let argument = order.arguments.entry(VARIABLE_COMMIT.to_owned());
            argument.or_insert_with(|| self.commit.to_owned());
        }
    }

    async fn read(&self, earlier: StackVersion) -> Result<Project, String> {
        let name = self.stack.clone();
        let read = move |options: &ProjectOptions, tree: &SourceTree| {
            let (stack, version) = pontoon_compose::snapshot(&name, options, tree, &earlier)?;
            Ok::<_, ComposeError>((stack.all_builds()?, stack.project_paths, version))
        };
        self.with_files(move |options, tree| read(options, tree).map_err(|why| why.to_string()))
            .await
    }

    async fn with_files<T: Send + 'static>(
        &self,
        work: impl Fn(&ProjectOptions, &SourceTree) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<T, String> {
        self.tree.load(self.options, work).await
    }
}

#[cfg(test)]
mod tests {
    use pontoon_image::ImageReference;

    use super::*;

    #[test]
    fn each_stack_has_valid_repositories_of_its_own() {
        let stacks = ["a-b", "a_b", "a__b", "a___b", "a_-b", "a-_b"];
        let names = stacks.map(|stack| repository(&StackName::new("default", stack), "_Web.1"));
        for (position, name) in names.iter().enumerate() {
            assert!(name.parse::<ImageReference>().is_ok(), "{name}");
            assert!(!names[..position].contains(name), "{name}");
        }
    }
}
