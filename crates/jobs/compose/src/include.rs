//! `include`: the services of other projects, with what they use, become part of this one. Each
//! project keeps its own directory and variables.

use std::path::PathBuf;

use crate::error::{ComposeError, ComposeResult};
use crate::extends;
use crate::fields::ComposeField;
use crate::files::{ENV_FILE, FileLoader};
use crate::merge::{as_map, merge, remove_reset};
use crate::yaml::{YamlMap, YamlNode, YamlValue};

/// The maximum number of included files.
const FILES_MAX: usize = 100;
const INCLUDE: &str = "include";
const ENVIRONMENT: &str = "environment";

/// Merges the files of a project, of which later ones take precedence, with the projects that they
/// include and the services that they extend.
pub(crate) fn combine(
    files: Vec<YamlNode>,
    loader: &mut FileLoader<'_>,
) -> ComposeResult<YamlNode> {
    let mut combined: Option<YamlNode> = None;
    for mut file in files {
        loader.expand(&mut file)?;
        let mut file = with_included(file, loader)?;
        extends::resolve(&mut file, loader)?;
        combined = Some(match combined {
            Some(earlier) => merge(earlier, file, &mut Vec::new()),
            None => file,
        });
    }
    let mut combined = combined.ok_or_else(|| ComposeError::new("name a Compose file with -f"))?;
    remove_reset(&mut combined);
    Ok(combined)
}

/// Merges the included projects with the file, which takes precedence.
fn with_included(mut file: YamlNode, loader: &mut FileLoader<'_>) -> ComposeResult<YamlNode> {
    let YamlValue::Map(sections) = &mut file.value else { return Ok(file) };
    let include = sections.remove(INCLUDE).filter(|include| include.value != YamlValue::Null);
    let Some(include) = include else { return Ok(file) };
    for item in ComposeField::new(INCLUDE, &include).items()? {
        let project = IncludedProject::parse(&item, loader)?;
        loader.included += project.files.len();
        if loader.included > FILES_MAX {
            let why = format!(
                "the project includes more than {FILES_MAX} files; check for a circular `include`"
            );
            return Err(item.error(why));
        }
        file = merge(project.load(&item, loader)?, file, &mut Vec::new());
    }
    Ok(file)
}

/// An entry of `include`.
struct IncludedProject {
    files: Vec<PathBuf>,
    /// The directory of relative paths.
    directory: PathBuf,
    env_files: Vec<PathBuf>,
}

impl IncludedProject {
    fn parse(item: &ComposeField<'_>, loader: &FileLoader<'_>) -> ComposeResult<Self> {
        let (files, directory, env_files) = if item.node.text().is_some() {
            (paths(item, loader)?, None, None)
        } else {
            let mut fields = item.reader()?;
            let mut read = |name: &str| fields.read(name, |field| paths(field, loader));
            let files = read("path")?.unwrap_or_default();
            let (directory, env_files) = (read("project_directory")?, read("env_file")?);
            fields.finish(&[], &mut Vec::new())?;
            (files, directory.and_then(|paths| paths.into_iter().next()), env_files)
        };
        let first = files.first().ok_or_else(|| item.error("needs the field `path`"))?;
        let directory = directory.or_else(|| first.parent().map(PathBuf::from)).unwrap_or_default();
        let env_files = env_files.unwrap_or_else(|| {
            let default = directory.join(ENV_FILE);
            if loader.exists(&default) { vec![default] } else { Vec::new() }
        });
        Ok(Self { files, directory, env_files })
    }

    fn load(
        &self,
        item: &ComposeField<'_>,
        loader: &mut FileLoader<'_>,
    ) -> ComposeResult<YamlNode> {
        let outer = loader.variables.clone();
        loader.read_variables(&self.env_files)?;
        let files = self.files.iter().map(|path| loader.raw(path, &self.directory));
        let files = files.collect::<ComposeResult<Vec<_>>>().map_err(|error| item.error(error))?;
        let mut project = combine(files.concat(), loader)?;
        fill_in_variables(&mut project, loader);
        loader.budget.spend(0).map_err(|why| item.error(why))?;
        loader.variables = outer;
        Ok(project)
    }
}

/// The paths in a field. They are relative to the directory of its file.
fn paths(field: &ComposeField<'_>, loader: &FileLoader<'_>) -> ComposeResult<Vec<PathBuf>> {
    let texts = field.texts()?;
    if let Some(address) = texts.iter().find(|text| text.contains("://")) {
        return Err(field.error(format!("{address} is not a path; download the file first")));
    }
    let directory = field.node.place.directory();
    Ok(texts.iter().map(|text| loader.host_path(directory, text).into()).collect())
}

/// Sets the values of variables that the project only names, since the project that includes it may
/// not have them. Stops when the budget is spent.
fn fill_in_variables(project: &mut YamlNode, loader: &FileLoader<'_>) {
    let YamlValue::Map(sections) = &mut project.value else { return };
    let value = |name: &str| {
        let value = loader.variables.get(name)?;
        loader.budget.spend(value.len()).ok().map(|()| YamlValue::Text(value.to_owned()))
    };
    for (section, objects) in sections {
        let YamlValue::Map(objects) = &mut objects.value else { continue };
        for fields in objects.values_mut() {
            let YamlValue::Map(fields) = &mut fields.value else { continue };
            let Some(environment) = fields.remove(ENVIRONMENT) else { continue };
            match environment.text().and_then(value) {
                // The content of a secret or config.
                Some(content) if section != "services" => {
                    fields.insert(
                        "content".to_owned(),
                        YamlNode {
                            place: environment.place.of_variable(),
                            ..environment.instead(content)
                        },
                    );
                }
                _ => {
                    let mut environment = as_map(environment);
                    if let YamlValue::Map(own) = &mut environment.value {
                        fill_in(own, value);
                    }
                    fields.insert(ENVIRONMENT.to_owned(), environment);
                }
            }
        }
    }
}

/// Sets the variables of a service that have no value to those of the project.
fn fill_in(own: &mut YamlMap, value: impl Fn(&str) -> Option<YamlValue>) {
    for (name, node) in own.iter_mut().filter(|(_, node)| node.value == YamlValue::Null) {
        if let Some(value) = value(name) {
            (node.value, node.place) = (value, node.place.of_variable());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::files::tests::FilesInMemory;
    use crate::variables::ComposeVariables;

    const SHOP: &str = "
include:
  - db/compose.yaml
  - {path: [proxy/compose.yaml, proxy.yaml], project_directory: ., env_file: proxy.env}
services:
  web: {image: 'web:${TAG:-1}', extends: common}
  db: {environment: {B: own}}
";
    const DATABASE: &str = "
services:
  common: {env_file: a.env}
  db: {image: 'db:$TAG', environment: [A, B=1], volumes: ['./data:/data']}
secrets: {key: {environment: A}}
";

    /// The file `/p/compose.yaml`, merged with those that it includes.
    fn combined(compose: &str) -> ComposeResult<YamlNode> {
        let files = FilesInMemory::new(&[
            ("/p/compose.yaml", compose),
            ("/p/db/compose.yaml", DATABASE),
            ("/p/db/.env", "TAG=2\nA=a"),
            ("/p/proxy/compose.yaml", "services: {proxy: {image: 'proxy:$TAG'}}"),
            ("/p/proxy.yaml", "services: {proxy: {ports: [80], volumes: ['./data:/data']}}"),
            ("/p/proxy.env", "TAG=3"),
            ("/p/circle.yaml", "include: [circle.yaml]"),
        ]);
        let mut loader = FileLoader::new(&files, ComposeVariables::default());
        let compose = loader.raw(Path::new("/p/compose.yaml"), Path::new("/p"))?;
        combine(compose, &mut loader)
    }

    /// A node by the names of fields and the indexes of items.
    fn find<'n>(root: &'n YamlNode, path: &[&str]) -> &'n YamlNode {
        path.iter().fold(root, |node, name| match &node.value {
            YamlValue::List(items) => &items[name.parse::<usize>().unwrap()],
            _ => &node.map().unwrap()[*name],
        })
    }

    #[test]
    fn included_projects_keep_their_variables_and_directories() {
        let root = combined(SHOP).unwrap();
        for (path, text) in [
            (&["services", "web", "image"][..], "web:1"),
            (&["services", "db", "image"], "db:2"),
            (&["services", "db", "environment", "A"], "a"),
            (&["services", "db", "environment", "B"], "own"),
            (&["services", "proxy", "image"], "proxy:3"),
            (&["services", "proxy", "ports", "0"], "80"),
            (&["secrets", "key", "content"], "a"),
        ] {
            assert_eq!(find(&root, path).text(), Some(text), "{path:?}");
        }
        for (path, directory) in [
            (&["services", "web", "env_file"][..], "/p/db"),
            (&["services", "db", "volumes", "0"], "/p/db"),
            (&["services", "proxy", "volumes", "0"], "/p"),
        ] {
            assert_eq!(find(&root, path).place.directory(), Path::new(directory), "{path:?}");
        }
    }

    #[test]
    fn what_cannot_be_included_is_named() {
        for (include, message) in [
            ("db/compose.yaml", "must be a list"),
            ("[nope.yaml]", "/p/nope.yaml"),
            ("[{env_file: proxy.env}]", "needs the field `path`"),
            ("[{path: proxy.yaml, name: x}]", "include[0].name: is unknown"),
            ("['https://example.com/compose.yaml']", "is not a path"),
            ("[circle.yaml]", "circular `include`"),
        ] {
            let error = combined(&format!("include: {include}")).unwrap_err().to_string();
            assert!(error.contains(message), "{include}: {error}");
        }
    }
}
