//! Makes a version of a stack from its source. The command line does that for a directory, and the
//! leader for a commit.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::path::{Component, Path, PathBuf};

use futures::future::BoxFuture;
use pontoon_builder::{BuildOrder, BuildSummary, LocalBuild};
use pontoon_compose::{
    BuildSource, ComposeError, FileListing, ImageBuild, LocalFiles, ProjectFiles, ProjectOptions,
};
use pontoon_model::stack::{ServiceImage, StackName, StackVersion, VARIABLE_COMMIT, build_prefix};

use crate::reader::off_runtime;

/// The name of the context among a build's directories.
const CONTEXT: &str = "";
/// More than a builder accepts, so that its error names the limit.
const DOCKERFILE_BYTES_MAX: u64 = 7 << 20;

fn repository(stack: &StackName, service: &str) -> String {
    let words = service.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let name = Vec::from_iter(words).join("-").to_lowercase();
    build_prefix(&stack.namespace, &stack.name) + if name.is_empty() { "service" } else { &name }
}

/// Where the paths of a project lead.
#[derive(Clone)]
pub enum SourceTree {
    /// To this computer's files.
    Local,
    /// To the files in this directory, whose path has no symlink, and never out of it. Nothing
    /// changes them meanwhile.
    Confined(PathBuf),
}

impl SourceTree {
    fn locate(&self, path: &Path) -> io::Result<PathBuf> {
        let Self::Confined(root) = self else { return Ok(path.to_owned()) };
        let parts = path.components().filter(|part| *part != Component::RootDir);
        let place = std::fs::canonicalize(root.join(PathBuf::from_iter(parts)))?;
        // The same error as for a missing file, which tells nothing about this machine.
        place.starts_with(root).then_some(place).ok_or_else(|| io::Error::from_raw_os_error(2))
    }

    /// A path for messages. Users name those of a repository without a leading slash.
    fn shown<'p>(&self, path: &'p Path) -> std::path::Display<'p> {
        match self {
            Self::Local => path.display(),
            Self::Confined(_) => path.strip_prefix("/").unwrap_or(path).display(),
        }
    }

    fn read_text(&self, path: &Path) -> io::Result<String> {
        let mut bytes = Vec::new();
        std::fs::File::open(self.locate(path)?)?
            .take(DOCKERFILE_BYTES_MAX)
            .read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The directory of a build's context, whose `.dockerignore` the builder's client reads itself.
    fn context(&self, path: &Path) -> Result<PathBuf, String> {
        let place =
            self.locate(path).map_err(|error| format!("open {}: {error}", self.shown(path)))?;
        let ignored = path.join(".dockerignore");
        if place.join(".dockerignore").is_symlink() && self.locate(&ignored).is_err() {
            return Err(format!(
                "{} is a symlink to no file of the repository",
                self.shown(&ignored)
            ));
        }
        Ok(place)
    }
}

impl ProjectFiles for SourceTree {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        LocalFiles.read(&self.locate(path)?)
    }

    fn list(&self, directory: &Path, skipped: &[PathBuf]) -> io::Result<FileListing> {
        LocalFiles.list(&self.locate(directory)?, skipped)
    }
}

/// Reads a Dockerfile, and its own list of ignored files if it has one.
///
/// # Errors
/// If it cannot be read.
pub fn read_dockerfile(
    tree: &SourceTree,
    path: &Path,
    build: &mut LocalBuild,
) -> Result<(), String> {
    let text = tree.read_text(path).or_else(|error| match error.kind() {
        ErrorKind::NotFound if path.ends_with("Dockerfile") => {
            tree.read_text(&path.with_file_name("dockerfile"))
        }
        _ => Err(error),
    });
    build.order.dockerfile = text.map_err(|error| format!("read {}: {error}", tree.shown(path)))?;
    build.ignored = tree.read_text(&path.with_added_extension("dockerignore")).ok();
    Ok(())
}

/// The build of a service, without a name for its image.
///
/// # Errors
/// If its Dockerfile or a context is missing.
pub fn build_of(tree: &SourceTree, wanted: &ImageBuild) -> Result<LocalBuild, String> {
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

/// Has the images of a source built.
pub trait SourceBuilder {
    fn note(&mut self, text: &str);

    fn build(&mut self, build: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>>;
}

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
        let (builds, mut version) = self.read().await?;
        self.commit.clone_into(&mut version.commit);
        // The builds so far, by the names under which later Dockerfiles know them.
        let mut built: BTreeMap<String, String> = BTreeMap::new();

        for wanted in builds {
            let service = &wanted.service;
            builder.note(&format!("building {service}"));
            wanted
                .build
                .notices
                .iter()
                .for_each(|notice| builder.note(&format!("warning: {notice}")));
            if !wanted.build.tags.is_empty() {
                builder.note(&format!(
                    "warning: the `tags` of {service} have no effect: a stack names its builds"
                ));
            }

            let failed = |why: String| format!("build {service}: {why}");
            let mut build = build_of(self.tree, &wanted).map_err(failed)?;
            build.order.repository = Some(repository(self.stack, service));
            self.add_arguments(&mut build.order);
            let mut aliases = built.clone();
            for (name, image) in std::mem::take(&mut build.order.aliases) {
                aliases.insert(name, built.get(&image).cloned().unwrap_or(image));
            }
            aliases.retain(|name, _| !build.directories.contains_key(name));
            build.order.aliases = aliases;

            let BuildSummary { names, architecture, ports, .. } =
                builder.build(build).await.map_err(failed)?;
            let image = names.last().map(ToString::to_string).unwrap_or_default();
            built.insert(wanted.image, image.clone());
            // The commit alone must not replace the tasks of a service that it has not changed.
            let same = self.earlier.builds.get(service).filter(|earlier| earlier.image == image);
            let commit = same.map_or(self.commit, |same| &same.commit).to_owned();
            version
                .builds
                .insert(wanted.service, ServiceImage { image, architecture, ports, commit });
        }

        let stack = self.stack.clone();
        let check = move || pontoon_compose::load_kept(&stack, &version).map(|_| version);
        off_runtime(move || check().map_err(|why| why.to_string())).await
    }

    fn add_arguments(&self, order: &mut BuildOrder) {
        order.arguments.extend(self.earlier.build_args.clone());
        if !self.commit.is_empty() {
            let argument = order.arguments.entry(VARIABLE_COMMIT.to_owned());
            argument.or_insert_with(|| self.commit.to_owned());
        }
    }

    /// The images to build, and the version without them.
    async fn read(&self) -> Result<(Vec<ImageBuild>, StackVersion), String> {
        let (name, tree) = (self.stack.clone(), self.tree.clone());
        let (options, earlier) = (self.options.clone(), self.earlier.clone());
        let read = move || {
            let (stack, version) = pontoon_compose::snapshot(&name, &options, &tree, &earlier)?;
            Ok((stack.all_builds()?, version))
        };
        off_runtime(move || read().map_err(|why: ComposeError| why.to_string())).await
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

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

    #[test]
    fn no_path_leads_out_of_a_repository() {
        let directory = tempfile::tempdir().unwrap();
        let outside = directory.path().canonicalize().unwrap();
        let root = outside.join("files");
        std::fs::create_dir(&root).unwrap();
        std::fs::write(outside.join("secret"), "outside").unwrap();
        std::fs::write(root.join("file"), "inside").unwrap();
        for (name, target) in [("same", "file"), ("up", ".."), (".dockerignore", "../secret")] {
            symlink(target, root.join(name)).unwrap();
        }

        let tree = SourceTree::Confined(root);
        assert_eq!(tree.read(Path::new("/same")).unwrap(), b"inside");
        for path in [Path::new("/../secret"), Path::new("/up/secret"), &outside.join("secret")] {
            assert_eq!(tree.read(path).unwrap_err().kind(), ErrorKind::NotFound);
        }
        assert_eq!(tree.list(Path::new("/up"), &[]).unwrap_err().kind(), ErrorKind::NotFound);
        assert!(tree.context(Path::new("/up")).is_err());
        assert!(tree.context(Path::new("/")).unwrap_err().contains(".dockerignore"));
    }
}
