//! `pontoon dockerfile`: prints or keeps the Dockerfile that the manager generates.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use pontoon_model::stack_order::{DockerfileOrder, GeneratedDockerfile};
use serde_json::json;

use super::project::{self, SharedFiles};
use super::stack::client::StackClient;
use crate::cli::{DockerfileOptions, Global, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, Stdout};

pub(super) async fn run(global: &Global, mut options: DockerfileOptions) -> anyhow::Result<()> {
    options.cluster.project = Some(options.directory.clone());
    let cluster = &DaemonClient::choose(global, &options.cluster).await?;
    let generated = generate(cluster, &options).await?;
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
    let (directory, namespace) = (&options.directory, &options.namespace.namespace);
    let project = project::in_directory(directory)?;
    let mut files = SharedFiles::of(cluster, directory)?;
    let name = &match &options.name {
        Some(name) => name.clone(),
        None => files.stack_name(namespace, project.clone()).await?,
    };

    let client = StackClient { cluster, namespace, name };
    let earlier = client.find_whole().await?.unwrap_or_default().version();
    files.order(&client.id(), &DockerfileOrder { project, earlier: earlier.json() }).await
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
