//! Tests of the confinement, in a directory that has a project and other files.

use std::os::unix::fs::symlink;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use tempfile::TempDir;

use super::*;

const PARTS: &[&str] = &[
    "..", "..", "..", ".", "", "web", "shop", "shop2", "a", "a", "b", ".git", ".GIT", "C:",
    "..\\..",
];

/// Each directory has a file `config`, which says whether it may be read.
fn computer() -> (TempDir, PathBuf, ProjectScope) {
    let guard = tempfile::tempdir().unwrap();
    let top = guard.path().canonicalize().unwrap();
    for (directory, text) in
        [("", "no"), ("shop2", "no"), ("shop", "yes"), ("shop/web", "yes"), ("shop/.git", "no")]
    {
        fs::create_dir_all(top.join(directory)).unwrap();
        fs::write(top.join(directory).join("config"), text).unwrap();
    }

    let mut scope = ProjectScope::default();
    scope.allow_project(&top.join("shop/web")).unwrap();
    (guard, top, scope)
}

fn path() -> impl Strategy<Value = String> {
    vec(select(PARTS), 0..4).prop_map(|parts| format!("./{}", parts.join("/")))
}

proptest! {
    #[test]
    fn no_path_leaves_the_project(targets in vec(path(), 3), paths in vec(path(), 40)) {
        let (_guard, top, scope) = computer();
        for (link, target) in ["shop/a", "shop/b", "shop/web/a"].iter().zip(targets) {
            symlink(target, top.join(link)).unwrap();
        }

        let locate = |path: &str| scope.locate(&format!("{}/shop/{path}/config", top.display()));
        prop_assert!(locate("web/..").is_ok());
        for place in paths.iter().filter_map(|path| locate(path).ok()) {
            prop_assert!(place.starts_with(top.join("shop")));
            prop_assert_eq!(fs::read_to_string(place).unwrap(), "yes");
        }
    }
}

#[test]
fn what_is_outside_is_refused_until_the_user_names_it() {
    let (_guard, top, mut scope) = computer();
    symlink(top.join("shop2"), top.join("shop/out")).unwrap();
    symlink("web", top.join("shop/in")).unwrap();
    let wire = |path: &str| wire_path(&top.join(path));

    scope.locate(&wire("shop/in/config")).unwrap();
    for path in ["shop2/config", "shop2/missing", "shop/out/config", "shop/out/missing"] {
        let error = scope.locate(&wire(path)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied);
        assert!(error.to_string().ends_with(&format!("`--allow-path {}`", wire(path))), "{error}");
    }

    let named = scope.allow(&top.join("shop2/config")).unwrap();
    scope.locate(&named).unwrap();
    for (path, kind) in [
        ("shop2", ErrorKind::PermissionDenied),
        ("shop2/.env", ErrorKind::NotFound),
        ("shop/.git/config", ErrorKind::PermissionDenied),
        ("shop/Web/config", ErrorKind::InvalidFilename),
    ] {
        assert_eq!(scope.locate(&wire(path)).unwrap_err().kind(), kind, "{path}");
    }
    ProjectScope::unconfined().locate(&wire("config")).unwrap();
}

#[test]
fn a_repository_with_the_home_directory_is_not_the_project() {
    let (_guard, top, _) = computer();
    let (shop, web) = (top.join("shop"), top.join("shop/web"));
    assert_eq!(project_root(&web, Some(&top)), shop);
    assert_eq!(project_root(&web, Some(&shop)), web);
    assert_eq!(project_root(&web, Some(&shop.join("me"))), web);
}

#[test]
fn a_directory_with_a_home_is_a_project_only_if_it_is_named() {
    let (mut scope, root) = (ProjectScope::default(), Path::new("/"));
    assert!(scope.allow_project(root).unwrap_err().to_string().contains("--allow-path"));
    assert!(scope.locate("/etc").is_err());

    scope.allow(root).unwrap();
    assert_eq!(scope.allow_project(root).unwrap(), "/");
}
