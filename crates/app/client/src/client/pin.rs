//! `x-context`, which pins a project to a cluster. It is the only field of a Compose file that the
//! client reads, since no manager is known before. This only picks the cluster to connect to: the
//! manager then reports the pin of the files that it really loads, and the client checks that.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::Value;

const FIELD: &str = "x-context";
const SELECTION: &str = "COMPOSE_FILE";
/// The names of Compose files in the order of their precedence, as stem and extension.
const FILES: [(&str, &str); 4] = [
    ("compose", "yaml"),
    ("compose", "yml"),
    ("docker-compose", "yml"),
    ("docker-compose", "yaml"),
];
/// Managers refuse larger files.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The context that a project names, given as its Compose file or a directory in it.
pub(crate) fn pinned_context(project: &Path) -> anyhow::Result<Option<String>> {
    for path in selected_files(project).into_iter().chain(compose_files(project)) {
        let action = || format!("read `{FIELD}` in {}", path.display());
        let text = read_text(&path).with_context(action)?;
        if let Some(name) = pin_in(&text).with_context(action)? {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut content = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
    Ok(pontoon_text::decode_lossy(&content).into_owned())
}

/// The `COMPOSE_FILE` in a directory's `.env`. Only the manager expands variables in it.
fn selection_in_env_file(directory: &Path) -> Option<OsString> {
    // A pipe could be read only once.
    let text = read_text(&Some(directory.join(".env")).filter(|path| path.is_file())?).ok()?;
    text.lines().rev().find_map(|line| {
        let (name, value) = line.trim().trim_start_matches("export ").split_once(['=', ':'])?;
        let value = value.split(" #").next()?.trim().trim_matches(['"', '\'']);
        (name.trim() == SELECTION).then(|| value.into())
    })
}

/// The existing files that `COMPOSE_FILE` names for a directory, with the last one first.
fn selected_files(project: &Path) -> Vec<PathBuf> {
    let listed = std::env::var_os(SELECTION).or_else(|| selection_in_env_file(project));
    let listed = listed.filter(|_| project.is_dir()).unwrap_or_default();
    let paths = std::env::split_paths(&listed).map(|path| project.join(path));
    let mut files = Vec::from_iter(paths.filter(|path| path.is_file()));
    files.reverse();
    files
}

/// Whether a Compose file applies to this directory.
pub(crate) fn has_compose_files(directory: &Path) -> bool {
    !(selected_files(directory).is_empty() && compose_files(directory).is_empty())
}

/// The nearest Compose files at or above a path, within its repository. An override comes first.
fn compose_files(project: &Path) -> Vec<PathBuf> {
    if project.is_file() {
        return vec![project.to_owned()];
    }

    let Ok(project) = project.canonicalize() else { return Vec::new() };
    for directory in project.ancestors() {
        let find = |infix: &str| {
            let paths =
                FILES.map(|(stem, ending)| directory.join(format!("{stem}{infix}.{ending}")));
            paths.into_iter().find(|path| path.is_file())
        };
        let files = Vec::from_iter([".override", ""].into_iter().filter_map(find));
        if !files.is_empty() || directory.join(".git").exists() {
            return files;
        }
    }
    Vec::new()
}

fn pin_in(text: &str) -> anyhow::Result<Option<String>> {
    let parse = |text: &str| {
        let documents = pontoon_yaml::documents(text, pontoon_yaml::Options::default()).ok()?;
        // Later documents override earlier ones.
        let mut documents = documents.iter().rev().map(pontoon_yaml::Node::to_json);
        Some(documents.find(|document| document.get(FIELD).is_some()).unwrap_or_default())
    };
    let line = text.lines().find(|line| line.split(':').next() == Some(FIELD));

    // A mistake elsewhere in the file must not lift the pin.
    let document = match (parse(text), line) {
        (Some(document), _) => document,
        (None, Some(line)) => parse(line).context("the line is not valid YAML")?,
        (None, None) => return Ok(None),
    };
    Ok(match &document[FIELD] {
        Value::String(name) => Some(name.clone()),
        Value::Number(name) => Some(name.to_string()),
        // Some projects keep an anchor under this name.
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_holds_in_subdirectories_but_not_in_other_repositories() {
        let project = tempfile::tempdir().unwrap();
        std::fs::write(project.path().join("compose.yaml"), "x-context: prod").unwrap();
        std::fs::create_dir_all(project.path().join("web/other/.git")).unwrap();

        let pin = |directory: &str| pinned_context(&project.path().join(directory)).unwrap();
        assert_eq!((pin("web").as_deref(), pin("web/other")), (Some("prod"), None));
    }

    #[test]
    fn a_file_in_utf_16_has_its_pin() {
        let project = tempfile::tempdir().unwrap();
        let units = "\u{feff}x-context: prod\r\n".encode_utf16();
        let content = Vec::from_iter(units.flat_map(u16::to_le_bytes));
        std::fs::write(project.path().join("compose.yaml"), content).unwrap();

        assert_eq!(pinned_context(project.path()).unwrap().as_deref(), Some("prod"));
    }

    #[test]
    fn only_a_name_at_the_top_level_is_a_pin() {
        for (text, expected) in [
            ("x-context: 'prod' # live\r\nservices: {}\r\n", Some("prod")),
            (r#"{"x-context": "prod"}"#, Some("prod")),
            ("x-context: 192.0.2.1\nservices: [", Some("192.0.2.1")),
            ("# x-context: prod\nservices:\n  x-context: prod", None),
            ("x-context: &build {context: .}", None),
            ("", None),
        ] {
            assert_eq!(pin_in(text).unwrap().as_deref(), expected, "{text}");
        }
        assert!(pin_in("x-context: 'prod").is_err());
    }

    #[test]
    fn the_env_file_can_select_the_file_with_the_pin() {
        let project = tempfile::tempdir().unwrap();
        let write = |name, text| std::fs::write(project.path().join(name), text).unwrap();
        write("compose.yaml", "x-context: prod");
        write("s.yaml", "x-context: staging");

        for (variables, expected) in [
            ("A=1\nCOMPOSE_FILE=compose.yaml:s.yaml\n", "staging"),
            ("\u{feff}export COMPOSE_FILE = 's.yaml' # for now\r\n", "staging"),
            ("# COMPOSE_FILE=s.yaml\nMY_COMPOSE_FILE=s.yaml", "prod"),
        ] {
            write(".env", variables);
            assert_eq!(pinned_context(project.path()).unwrap().unwrap(), expected, "{variables}");
        }
    }
}
