//! The fields of a service: the table in `testdata/fields.yaml`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pontoon_docker_types::manifests;
use serde_json::Value;

use super::testdata;
use crate::App;
use crate::app::translate;
use crate::error::ComposeResult;
use crate::files::FileLoader;
use crate::files::tests::FilesInMemory;
use crate::variables::ComposeVariables;
use crate::yaml::{YamlNode, YamlValue, parse};

/// A file with all that the fields refer to.
const FILE: &str = r"
services: {web: {image: 'web:1'}}
networks: {back: {}, proxy: {name: public}}
volumes:
  data:
  external: {external: true}
  nfs: {driver: local, driver_opts: {type: nfs}}
secrets: {key: {file: a.env}}
configs: {page: {name: other, content: hello}}
";

/// The fields of a mapping in the file.
fn fields<'n>(node: &'n mut YamlNode, path: &[&str]) -> &'n mut BTreeMap<String, YamlNode> {
    let YamlValue::Map(map) = &mut node.value else { panic!("{path:?} is not a mapping") };
    match path {
        [] => map,
        [name, rest @ ..] => fields(map.get_mut(*name).unwrap(), rest),
    }
}

/// The stack whose service has these fields.
fn stack(own: &YamlNode) -> ComposeResult<App> {
    let mut root = parse("compose.yaml", Path::new("/srv/p"), FILE).unwrap();
    fields(&mut root, &["services", "web"]).extend(own.map().unwrap().clone());
    let files = FilesInMemory::new(&[
        ("/srv/p/a.env", "ONE=1\nTWO=\"2 and ${ONE}\"\n"),
        ("/srv/p/c.env", "THREE=$ONE$OWN\nONE\nUNKNOWN"),
        ("/srv/p/b.env", "PASSWORD=pa$word"),
    ]);
    let shell = BTreeMap::from([("FROM_SHELL".to_owned(), "s".to_owned())]);
    let loader = FileLoader::new(&files, ComposeVariables::new(shell));
    translate(&root, "p", &loader, &BTreeSet::new())
}

/// Whether a value has all members that are expected, and the same items and texts.
fn has(value: &Value, expected: &YamlNode) -> bool {
    match (value, &expected.value) {
        (Value::Object(members), YamlValue::Map(expected)) => {
            expected.iter().all(|(name, item)| members.get(name).is_some_and(|m| has(m, item)))
        }
        (Value::Array(items), YamlValue::List(expected)) => {
            let mut pairs = items.iter().zip(expected);
            items.len() == expected.len() && pairs.all(|(item, expected)| has(item, expected))
        }
        (Value::String(value), YamlValue::Text(expected)) => value == expected,
        (Value::Number(_) | Value::Bool(_), YamlValue::Text(expected)) => {
            let value = value.to_string();
            value == *expected
        }
        _ => false,
    }
}

#[test]
fn fields_become_those_of_dockers_api() {
    let text = std::fs::read_to_string(testdata("fields.yaml")).unwrap();
    // Their paths are those of the service.
    let table = parse("fields.yaml", Path::new("/srv/p"), &text).unwrap();
    let YamlValue::List(cases) = &table.value else { panic!("the table is not a list") };
    for case in cases {
        let (place, members) = (&case.place, case.map().unwrap());
        let part = |name: &str| members.get(name).and_then(YamlNode::text);
        let stack = match (stack(&members["fields"]), part("error")) {
            (Err(error), Some(part)) => {
                assert!(error.to_string().contains(part), "{place}: {error}");
                continue;
            }
            (Err(error), None) => panic!("{place}: {error}"),
            (Ok(_), Some(part)) => panic!("{place}: no error with {part:?}"),
            (Ok(stack), None) => stack,
        };
        let notices = &stack.notices;
        match part("notice") {
            Some(part) => {
                assert!(notices.iter().any(|text| text.contains(part)), "{place}: {notices:?}");
            }
            None => assert!(notices.is_empty(), "{place}: {notices:?}"),
        }
        let requests = stack.requests();
        manifests(&requests).unwrap_or_else(|error| panic!("{place}: {error}"));
        let service = &requests.services[0];
        for (name, found) in [
            ("service", service),
            ("task", &service["TaskTemplate"]),
            ("container", &service["TaskTemplate"]["ContainerSpec"]),
        ] {
            if let Some(expected) = members.get(name) {
                assert!(has(found, expected), "{place}: {name} is {found:#}");
            }
        }
    }
}
