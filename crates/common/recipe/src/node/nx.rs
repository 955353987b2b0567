//! A standalone Nx project, whose `nx serve` would build and watch a Node server.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::manifest::Manifest;
use crate::command::runs;
use crate::project::{Project, RecipeResult, plain};

#[derive(Default, Deserialize)]
#[serde(default)]
struct NxProject {
    targets: Targets,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Targets {
    build: Target,
    serve: Target,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Target {
    executor: String,
    options: Options,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Options {
    output_path: String,
    output_file_name: Option<String>,
    main: String,
    format: Vec<String>,
    esbuild_options: EsbuildOptions,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct EsbuildOptions {
    out_extension: BTreeMap<String, String>,
}

/// The command that runs what `nx build` makes. `None` for any other kind of project.
pub(super) fn start(project: &Project<'_>, manifest: &Manifest) -> RecipeResult<Option<String>> {
    let is_default = manifest.start().is_none_or(|start| runs(&start, "nx serve"));
    if !is_default || !runs(&manifest.build_commands(), "nx build") {
        return Ok(None);
    }
    // Other executors give these options other types.
    let Ok(NxProject { targets }) = serde_json::from_str(&project.text("project.json")?) else {
        return Ok(None);
    };
    if !targets.serve.executor.ends_with("/js:node") {
        return Ok(None);
    }

    let options = &targets.build.options;
    let file = match targets.build.executor.rsplit(':').next() {
        Some("webpack") => options.output_file_name.as_deref().unwrap_or("main.js").to_owned(),
        Some("esbuild") => {
            let source = options.output_file_name.as_deref().unwrap_or(&options.main);
            let name = source.rsplit('/').next().unwrap_or(source);
            let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
            let default = if options.format == ["cjs"] { ".cjs" } else { ".js" };
            let extension = options.esbuild_options.out_extension.get(".js");
            format!("{stem}{}", extension.map_or(default, String::as_str))
        }
        _ => return Ok(None),
    };
    Ok(Some(format!("node {}/{}", plain(&options.output_path)?, plain(&file)?)))
}
