//! Limits how many files of a crate import each other in a circle: none of them can be understood,
//! or changed, without the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::tree::{crate_dirs, non_test_code, non_test_sources};

/// The most files in a circle.
const CIRCLE_MAX: usize = 20;
/// The crates with a lower limit.
const LOW_LIMITS: [(&str, usize); 8] = [
    ("consul", 0),
    ("docker", 2),
    ("docker-swarm", 2),
    ("docker-types", 2),
    ("cluster", 0),
    ("manager", 2),
    ("daemon", 0),
    ("store", 0),
];
/// The most exports through which an item is followed to its definition.
const EXPORTS_MAX: usize = 8;

/// The names of the modules around an item, and its own.
pub(crate) type ItemPath = Vec<String>;

/// What a file imports.
#[derive(Default)]
pub(crate) struct FileImports {
    pub used: Vec<ItemPath>,
    /// What other files can import from this one, by name.
    pub exported: BTreeMap<String, ItemPath>,
}

#[test]
fn few_files_import_each_other_in_a_circle() {
    let mut faults = Vec::new();
    for directory in crate_dirs() {
        let name = directory.file_name().unwrap().to_str().unwrap();
        let limit = LOW_LIMITS.iter().find(|(limited, _)| *limited == name);
        let limit = limit.map_or(CIRCLE_MAX, |(_, limit)| *limit);
        let circle = largest_circle(&imports(&codes(&directory.join("src"))));
        if circle.len() > limit {
            faults.push(format!("{name}: {} files, over {limit}: {circle:?}", circle.len()));
        }
    }
    assert!(faults.is_empty(), "move what they share to further files:\n{}", faults.join("\n"));
}

#[test]
fn circles_are_found_through_exports() {
    let codes = [
        (vec!["a"], "//! Use b.\n\nuse std::fs;\n\nuse crate::b::{self, Y as Z};\n"),
        (vec!["b"], "//! B.\n\nmod c;\n\npub(crate) use c::{X, Y};\n"),
        (vec!["b", "c"], "//! C.\n\nuse super::X;\nuse crate::{\n    a::A,\n    d,\n};\n"),
        (vec!["d"], "//! D.\n\nfn d() {\n    use crate::a::A;\n}\n"),
    ];
    let owned = |(module, code): (Vec<&str>, &str)| {
        (module.into_iter().map(str::to_owned).collect(), code.to_owned())
    };
    assert_eq!(largest_circle(&imports(&codes.into_iter().map(owned).collect())), ["a", "b/c"]);
}

/// The largest set of files of which each imports all others, directly or through others.
fn largest_circle(files: &BTreeMap<ItemPath, FileImports>) -> Vec<String> {
    let mut used: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    // The root of a crate only lists its modules.
    for (file, imports) in files.iter().filter(|(file, _)| !file.is_empty()) {
        let others = imports.used.iter().filter_map(|path| defining_file(path, files));
        let others = others.filter(|other| *other != file).map(|other| other.join("/"));
        used.insert(file.join("/"), others.collect());
    }
    let reached: BTreeMap<&String, BTreeSet<String>> =
        used.keys().map(|file| (file, used_by(file, &used))).collect();
    let circles = reached.iter().map(|(file, others)| {
        let leads_back = |other: &&String| {
            reached.get(*other).is_some_and(|reached| reached.contains(file.as_str()))
        };
        others.iter().filter(leads_back).cloned().collect::<Vec<String>>()
    });
    circles.max_by_key(Vec::len).unwrap_or_default()
}

/// The files that a file uses, directly or through others.
pub(crate) fn used_by(file: &str, used: &BTreeMap<String, BTreeSet<String>>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut queue = vec![file];
    while let Some(file) = queue.pop() {
        for next in used.get(file).into_iter().flatten() {
            if found.insert(next.clone()) {
                queue.push(next.as_str());
            }
        }
    }
    found
}

/// The file that defines an item, and not one that exports it.
pub(crate) fn defining_file<'f>(
    path: &[String],
    files: &'f BTreeMap<ItemPath, FileImports>,
) -> Option<&'f ItemPath> {
    let mut path = path.to_vec();
    for _ in 0..EXPORTS_MAX {
        let length = (0..=path.len()).rev().find(|length| files.contains_key(&path[..*length]))?;
        let (file, imports) = files.get_key_value(&path[..length])?;
        let Some(exported) = path.get(length).and_then(|name| imports.exported.get(name)) else {
            return Some(file);
        };
        path = [exported.as_slice(), &path[length + 1..]].concat();
    }
    None
}

/// The code of a crate's files, by the path of each file's module.
pub(crate) fn codes(src: &Path) -> BTreeMap<ItemPath, String> {
    let mut codes = BTreeMap::new();
    for file in non_test_sources(src) {
        let path = file.strip_prefix(src).unwrap().with_extension("");
        let names = path.iter().map(|name| name.to_str().unwrap().to_owned());
        let module = names.filter(|name| !["lib", "main"].contains(&name.as_str())).collect();
        codes.insert(module, non_test_code(&file));
    }
    codes
}

pub(crate) fn imports(codes: &BTreeMap<ItemPath, String>) -> BTreeMap<ItemPath, FileImports> {
    let mut files = BTreeMap::new();
    for (module, code) in codes {
        let mut imports = FileImports::default();
        for (is_exported, leaf) in imported_paths(code) {
            let (text, new_name) = leaf.split_once('=').unwrap_or((leaf.as_str(), ""));
            let Some(path) = from_root(module, text, codes) else { continue };
            if is_exported {
                let name = path.last().filter(|_| new_name.is_empty()).cloned();
                imports.exported.insert(name.unwrap_or_else(|| new_name.to_owned()), path);
            } else {
                imports.used.push(path);
            }
        }
        files.insert(module.clone(), imports);
    }
    files
}

/// The path of an imported item from the root of its crate; `None` if it is of another crate.
fn from_root(
    module: &[String],
    text: &str,
    codes: &BTreeMap<ItemPath, String>,
) -> Option<ItemPath> {
    let mut path = module.to_vec();
    for (index, name) in text.split("::").enumerate() {
        match name {
            "crate" => path.clear(),
            "super" => path.truncate(path.len().saturating_sub(1)),
            "self" => {}
            _ => {
                path.push(name.to_owned());
                // Only the names of submodules and of other crates begin a path.
                if index == 0 && !codes.contains_key(&path) {
                    return None;
                }
            }
        }
    }
    Some(path)
}

/// The paths in the `use` statements of a file, each with whether it is exported. One with a new
/// name is `path=name`.
fn imported_paths(code: &str) -> Vec<(bool, String)> {
    let mut paths = Vec::new();
    for statement in code.split(';') {
        let Some((before, tree)) = statement.rsplit_once("use ") else { continue };
        // Otherwise it is in a function, or a word of a comment.
        let visibility = before.rsplit('\n').next().unwrap_or_default();
        if visibility.is_empty() || visibility.starts_with("pub") {
            paths.extend(leaves(tree).into_iter().map(|path| (!visibility.is_empty(), path)));
        }
    }
    paths
}

/// The paths in a tree such as `a::{b, c::{self, d as e}}`.
fn leaves(tree: &str) -> Vec<String> {
    let tree = tree.replace(" as ", "=");
    // What the paths inside of the open braces begin with.
    let mut beginnings = vec![String::new()];
    let (mut leaves, mut path) = (Vec::new(), String::new());
    for c in tree.chars().filter(|c| !c.is_whitespace()).chain([',']) {
        match c {
            '{' => beginnings.push(path.clone()),
            ',' | '}' => {
                leaves.push(std::mem::take(&mut path));
                if c == '}' {
                    beginnings.pop();
                }
                path = beginnings.last().cloned().unwrap_or_default();
            }
            c => path.push(c),
        }
    }
    // After a brace or a last comma there is only a beginning.
    leaves.retain(|leaf| !leaf.is_empty() && !leaf.ends_with("::"));
    leaves
}
