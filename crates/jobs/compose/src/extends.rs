//! `extends`: a service that inherits the fields of another one, in the same file or in another.

use std::path::Path;

use crate::error::ComposeResult;
use crate::fields::ComposeField;
use crate::files::FileLoader;
use crate::merge::merge;
use crate::yaml::{YamlMap, YamlNode, YamlValue};

/// The longest chain of services that extend each other.
const CHAIN_MAX: usize = 16;
const EXTENDS: &str = "extends";

/// Replaces the services of a file that extend others.
pub(crate) fn resolve(root: &mut YamlNode, loader: &mut FileLoader<'_>) -> ComposeResult<()> {
    let Some(declared) = services(root) else { return Ok(()) };
    let names: Vec<String> = declared.keys().cloned().collect();
    let mut resolved = YamlMap::new();
    for name in names {
        if let Some(service) = extended(root, &name, loader, 0)? {
            resolved.insert(name, service);
        }
    }
    if let YamlValue::Map(fields) = &mut root.value
        && let Some(services) = fields.get_mut("services")
    {
        services.value = YamlValue::Map(resolved);
    }
    Ok(())
}

fn services(root: &YamlNode) -> Option<&YamlMap> {
    root.map()?.get("services")?.map()
}

/// A service, merged with all services that it extends; `None` if the file does not have it.
fn extended(
    root: &YamlNode,
    name: &str,
    loader: &mut FileLoader<'_>,
    chain: usize,
) -> ComposeResult<Option<YamlNode>> {
    let Some(service) = services(root).and_then(|services| services.get(name)) else {
        return Ok(None);
    };
    let Some(extends) = service.map().and_then(|fields| fields.get(EXTENDS)) else {
        return Ok(Some(service.clone()));
    };
    let extends = ComposeField::new(format!("services.{name}.{EXTENDS}"), extends);
    if chain == CHAIN_MAX {
        return Err(extends.error("`extends` has a circular reference"));
    }
    let (base_name, base_file) = match extends.node.text() {
        Some(name) => (name.to_owned(), None),
        None => {
            let mut reader = extends.reader()?;
            let base = reader.read("service", ComposeField::text)?;
            let base_file = reader.read("file", ComposeField::text)?;
            reader.finish(&[], &mut Vec::new())?;
            (base.ok_or_else(|| extends.error("needs the field `service`"))?, base_file)
        }
    };
    let base = match base_file {
        None => extended(root, &base_name, loader, chain + 1)?,
        Some(path) => {
            let path = loader.host_path(extends.node.place.directory(), &path);
            let path = Path::new(&path);
            let file = loader.raw(path, path.parent().unwrap_or(path));
            let documents = file.map_err(|error| extends.error(error))?.into_iter();
            let other = documents.reduce(|base, over| merge(base, over, &mut Vec::new()));
            let mut other = other.ok_or_else(|| extends.error("the file is empty"))?;
            loader.expand(&mut other)?;
            extended(&other, &base_name, loader, chain + 1)?
        }
    };
    let base = base.ok_or_else(|| extends.error(format!("the service {base_name} is missing")))?;
    loader.budget.spend(base.bytes()).map_err(|why| extends.error(why))?;
    let mut service = service.clone();
    if let YamlValue::Map(fields) = &mut service.value {
        fields.remove(EXTENDS);
    }
    let mut path = vec!["services".to_owned(), name.to_owned()];
    Ok(Some(merge(base, service, &mut path)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::tests::FilesInMemory;
    use crate::variables::ComposeVariables;

    /// The service `web` of `/p/compose.yaml`, or the error.
    fn web(compose: &str, other: &str) -> Result<YamlNode, String> {
        let files =
            FilesInMemory::new(&[("/p/compose.yaml", compose), ("/p/lib/base.yaml", other)]);
        let mut loader = FileLoader::new(&files, ComposeVariables::default());
        let mut root = loader.raw(Path::new("/p/compose.yaml"), Path::new("/p")).unwrap().remove(0);
        resolve(&mut root, &mut loader).map_err(|error| error.to_string())?;
        Ok(services(&root).unwrap()["web"].clone())
    }

    #[test]
    fn services_extend_others_of_the_same_and_of_other_files() {
        let compose = "services:
  web:
    extends: {service: base, file: lib/base.yaml}
    environment: {B: 3}
";
        let other = "services:
  base: {extends: first, environment: [A=1, B=2], env_file: a.env}
  first: {image: nginx}
";
        let web = web(compose, other).unwrap();
        let fields = web.map().unwrap();
        assert_eq!(fields["image"].text(), Some("nginx"));
        assert_eq!(fields["environment"].map().unwrap()["B"].text(), Some("3"));
        // Paths are relative to the file that has them.
        assert_eq!(fields["env_file"].place.directory(), Path::new("/p/lib"));
        assert!(!fields.contains_key(EXTENDS));
    }

    #[test]
    fn wrong_references_are_refused() {
        for (compose, message) in [
            ("services: {web: {extends: nope}}", "nope is missing"),
            ("services: {web: {extends: {file: lib/base.yaml}}}", "needs the field"),
            ("services: {web: {extends: {service: a, file: nope.yaml}}}", "/p/nope.yaml"),
            ("services: {web: {extends: a}, a: {extends: web}}", "circular"),
        ] {
            let error = web(compose, "services: {a: {image: a}}").unwrap_err();
            assert!(error.contains(message), "{error}");
        }
    }
}
