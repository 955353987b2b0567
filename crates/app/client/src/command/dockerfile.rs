//! `pontoon dockerfile`: prints or keeps the Dockerfile that the manager generates, or a starter.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_recipe::ProjectDirectory;
use pontoon_stack_types::requests::{DockerfileOrder, GeneratedDockerfile};
use serde_json::json;

use super::namespace_choice::{Subject, choose, read_stack_name};
use super::project::{self, SharedFiles};
use super::stack::client::StackClient;
use crate::cli::{DockerfileOptions, Global, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, Stdout};

/// More than a recipe accepts, so that it can report a file that is too large.
const FILE_BYTES_MAX: u64 = 5 << 20;
/// The manager needs a stack's name in every request, but stores nothing for this one.
const PLACEHOLDER_NAME: &str = "unnamed";

pub(super) async fn run(global: &Global, mut options: DockerfileOptions) -> anyhow::Result<()> {
    options.cluster.project = Some(options.directory.clone());
    let generated = match options.starter {
        true => starter(&options.directory)?,
        false => generate(&DaemonClient::choose(global, &options.cluster).await?, &options).await?,
    };
    output::note(&output::one_line(&generated.summary));

    let mut result = json!(generated);
    if options.write {
        let [ignored, dockerfile] = write(&options.directory, &generated)?;
        let names = [dockerfile, ignored].map(|path| path.display().to_string());
        result["files"] = json!(names);
        let text = format!("wrote {}", names.join(" and "));
        return output::print_result(global.output, &result, &text);
    }
    match global.output {
        OutputFormat::Json | OutputFormat::Yaml => output::print_document(global.output, &result),
        OutputFormat::Table | OutputFormat::Wide => {
            Stdout.write_all(generated.dockerfile.as_bytes())?;
            output::note(
                "to save this Dockerfile, add --write. You also get an ignore file that keeps \
                 .env and .git out of the image",
            );
            Ok(())
        }
    }
}

async fn generate(
    cluster: &DaemonClient,
    options: &DockerfileOptions,
) -> anyhow::Result<GeneratedDockerfile> {
    let (directory, choice) = (&options.directory, &options.namespace);
    let project = project::in_directory(directory)?;
    let mut files = SharedFiles::of(cluster, directory)?;
    let name = &match &options.name {
        Some(name) => name.clone(),
        None => {
            let read = async |namespace: &str| files.stack_name(namespace, project.clone()).await;
            read_stack_name(cluster, choice, read).await?
        }
    };
    let namespace = &choose(cluster, choice, Subject::Stack(name)).await?;

    let client = StackClient { cluster, namespace, name };
    let placeholder = placeholder_for(name).filter(|_| options.name.is_none());
    let stack = if placeholder.is_some() { None } else { client.find_whole().await? };
    let earlier = stack.unwrap_or_default().version();
    let id = StackName::new(namespace, placeholder.unwrap_or(name.as_str()));
    files.order(&id, &DockerfileOrder { project, earlier: earlier.json() }).await
}

/// The name to send instead, if no stack can have a directory's name.
fn placeholder_for(name: &str) -> Option<&'static str> {
    let is_valid = (STACKS.validate_name)(name).is_empty();
    (!is_valid).then_some(PLACEHOLDER_NAME)
}

struct LocalDirectory<'d>(&'d Path);

impl ProjectDirectory for LocalDirectory<'_> {
    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(self.0.join(path))?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn names(&self, directory: &str) -> io::Result<Vec<String>> {
        let name = |entry: io::Result<std::fs::DirEntry>| {
            let entry = entry?;
            let slash = if entry.path().is_dir() { "/" } else { "" };
            Ok(format!("{}{slash}", entry.file_name().to_string_lossy()))
        };
        std::fs::read_dir(self.0.join(directory))?.map(name).collect()
    }
}

fn starter(directory: &Path) -> anyhow::Result<GeneratedDockerfile> {
    let starter = pontoon_recipe::starter(&LocalDirectory(directory))
        .with_context(|| format!("read {}", directory.display()))?;
    Ok(GeneratedDockerfile {
        dockerfile: starter.dockerfile,
        ignored: starter.ignored,
        summary: format!(
            "a starting point for {}; check the lines marked EDIT before you deploy",
            starter.language
        ),
    })
}

/// Replaces no file. The list comes first: a Dockerfile without it would publish `.env`.
fn write(directory: &Path, generated: &GeneratedDockerfile) -> anyhow::Result<[PathBuf; 2]> {
    let paths = ["Dockerfile.dockerignore", "Dockerfile"].map(|name| directory.join(name));
    for path in paths.iter().rev().chain([&directory.join("dockerfile")]) {
        ensure!(
            path.symlink_metadata().is_err(),
            "{} already exists; remove it first",
            path.display()
        );
    }

    for (path, text) in paths.iter().zip([&generated.ignored, &generated.dockerfile]) {
        let written = File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
        written.with_context(|| format!("write {}", path.display()))?;
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_with_a_long_name_gets_a_valid_placeholder() {
        assert_eq!(placeholder_for(&"a".repeat(40)), None);
        assert_eq!(placeholder_for(&"a".repeat(41)), Some(PLACEHOLDER_NAME));
        assert_eq!(placeholder_for(PLACEHOLDER_NAME), None);
    }

    #[test]
    fn an_own_dockerfile_is_neither_replaced_nor_given_a_list() {
        let directory = tempfile::tempdir().unwrap();
        let generated = GeneratedDockerfile::default();
        let [ignored, _] = write(directory.path(), &generated).unwrap();
        std::fs::remove_file(&ignored).unwrap();

        let error = write(directory.path(), &generated).unwrap_err();
        assert!(error.to_string().contains("Dockerfile already exists"), "{error}");
        assert!(!ignored.exists());
    }
}
