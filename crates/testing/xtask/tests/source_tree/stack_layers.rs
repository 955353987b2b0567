//! Checks that each layer of `jobs/stacks` imports only from those before it, and that the modules
//! of a layer don't import each other in a cycle.

use std::collections::{BTreeMap, BTreeSet};

use crate::import_circles::{ItemPath, codes, defining_file, imports, used_by};
use crate::tree::root;

/// The lowest comes first.
const LAYERS: [&str; 5] = ["shared", "read", "plan", "apply", "watch"];
/// Like `lib.rs`, this module only exports items of the layers.
const FACADE: &str = "databases";

#[test]
fn the_layers_of_stacks_have_an_order() {
    let codes = codes(&root().join("crates/jobs/stacks/src"));
    for layer in LAYERS {
        assert!(codes.contains_key(&vec![layer.to_owned()]), "there is no layer {layer}");
    }
    let violations = violations(&codes);
    assert!(violations.is_empty(), "move what is imported down:\n{}", violations.join("\n"));
}

#[test]
fn violations_are_found_through_exports_and_in_expressions() {
    let check = |reader: &str, planner: &str| {
        let files = [
            ("", "//! Lib.\n\npub use plan::b::B;\n\npub struct Host;\n"),
            ("read", ""),
            ("read/a", reader),
            ("plan", ""),
            ("plan/b", "//! B.\n\nuse crate::read::a::A;\nuse super::c::C;\n"),
            ("plan/c", planner),
        ];
        let module = |path: &str| path.split_terminator('/').map(str::to_owned).collect();
        violations(&files.into_iter().map(|(path, code)| (module(path), code.to_owned())).collect())
    };

    assert_eq!(check("", ""), Vec::<String>::new());
    assert_eq!(check("use crate::Host;", ""), ["read/a imports lib.rs"]);
    for reader in ["use crate::B;", "fn a() { crate::plan::b::run(); }"] {
        assert!(check(reader, "").contains(&"read/a imports plan/b".to_owned()), "{reader}");
    }
    assert_eq!(check("", "use crate::B;"), ["plan/b is in a cycle", "plan/c is in a cycle"]);
}

fn violations(codes: &BTreeMap<ItemPath, String>) -> Vec<String> {
    let files = imports(codes);
    let mut found = Vec::new();
    let mut used: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, code) in codes {
        if file.is_empty() || *file == [FACADE] {
            continue;
        }
        let Some(own_layer) = layer_of(file) else {
            found.push(format!("{} is in no layer", file.join("/")));
            continue;
        };

        let imported = files[file].used.iter().chain(files[file].exported.values()).cloned();
        for path in imported.chain(inline_paths(code)) {
            let Some(other) = defining_file(&path, &files) else { continue };
            if other.is_empty() {
                found.push(format!("{} imports lib.rs", file.join("/")));
            } else if other.len() == 1 || layer_of(other).is_none_or(|layer| layer > own_layer) {
                // The import of a whole layer would hide which of its modules are used.
                found.push(format!("{} imports {}", file.join("/"), other.join("/")));
            } else if module_of(other) != module_of(file) {
                used.entry(module_of(file)).or_default().insert(module_of(other));
            }
        }
    }

    let in_cycles = used.keys().filter(|module| used_by(module, &used).contains(*module));
    found.extend(in_cycles.map(|module| format!("{module} is in a cycle")));
    found
}

/// The position in [`LAYERS`].
fn layer_of(file: &[String]) -> Option<usize> {
    LAYERS.iter().position(|layer| file.first().is_some_and(|first| first == layer))
}

/// The module of a layer that a file belongs to, such as `apply/rollout`.
fn module_of(file: &[String]) -> String {
    file[..file.len().min(2)].join("/")
}

/// The paths from `crate::` that aren't in a comment or an unindented `use`.
fn inline_paths(code: &str) -> Vec<ItemPath> {
    let is_skipped = |line: &&str| line.trim_start().starts_with("//") || line.starts_with("use ");
    let lines = code.lines().filter(|line| !is_skipped(line));
    let words =
        lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)));
    let paths = words.filter_map(|word| word.strip_prefix("crate::"));
    paths.map(|path| path.split("::").map(str::to_owned).collect()).collect()
}
