//! Tests of copies between plain directories.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::symlink;
use std::path::Path;

use pontoon_tree::walk_files;

use super::*;
use crate::disk::DiskAllowance;

/// Makes a tree of `file`, `directory/` and `link -> target`. A file has its path as content.
fn tree(entries: &[&str]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for entry in entries {
        let (path, target) = entry.split_once(" -> ").unwrap_or((entry, ""));
        let place = root.path().join(path);
        fs::create_dir_all(place.parent().unwrap()).unwrap();
        match (path.ends_with('/'), target) {
            (true, _) => fs::create_dir_all(place).unwrap(),
            (false, "") => fs::write(place, path).unwrap(),
            (false, target) => symlink(target, place).unwrap(),
        }
    }
    root
}

/// The regular files, as `path=content`.
fn files(root: &Path) -> Vec<String> {
    let found = walk_files(File::open(root).unwrap().into()).map(Result::unwrap);
    let described = found.filter_map(|(entry, handle)| {
        let text = io::read_to_string(content(&handle).unwrap()?).unwrap();
        Some(format!("{}={text}", String::from_utf8_lossy(&entry.path)))
    });
    let mut files: Vec<String> = described.collect();
    files.sort();
    files
}

fn copy(
    from: &Path,
    selection: &Selection,
    into: &Path,
    destination: &str,
    limit: u64,
) -> io::Result<()> {
    let is_into_directory = destination.ends_with('/');
    let copy = CopyFiles {
        destination: destination.to_owned(),
        is_into_directory,
        ..CopyFiles::default()
    };
    let (from, root) = (File::open(from)?, File::open(into)?);
    let disk = DiskAllowance::new(into.to_owned(), limit);

    let mut copier = Copier::new(root.as_fd(), &copy, disk.tally())?;
    copier.copy(from.as_fd(), selection, false)?;
    copier.finish().map(drop)
}

fn pattern(path: &str) -> Selection {
    Selection { has_wildcards: true, ..Selection::of_path(path) }
}

#[test]
fn files_and_the_content_of_directories_are_copied() {
    let context = tree(&["a.txt", "b.txt", "d/x.go", "d/e/y.go", "d/e/z.md", "link -> d/x.go"]);
    let parents = Selection { included: Some("**/y.go".into()), ..pattern("") };
    let without = Selection { excluded: vec!["e".into(), "!e/z.md".into()], ..pattern("d") };

    for (selection, destination, expected) in [
        (pattern("a.txt"), "/new", &["new=a.txt"][..]),
        (pattern("a.txt"), "/new/", &["new/a.txt=a.txt"]),
        (pattern("*.txt"), "/usr", &["usr/a.txt=a.txt", "usr/b.txt=b.txt"]),
        (pattern("d/e"), "/lib", &["usr/lib/y.go=d/e/y.go", "usr/lib/z.md=d/e/z.md"]),
        (pattern("link"), "/", &["link=d/x.go"]),
        (pattern("*/none*"), "/", &[]),
        (parents, "/p", &["p/d/e/y.go=d/e/y.go"]),
        (without, "/", &["e/z.md=d/e/z.md", "x.go=d/x.go"]),
    ] {
        let root = tree(&["usr/lib/", "lib -> usr/lib"]);
        copy(context.path(), &selection, root.path(), destination, u64::MAX).unwrap();
        assert_eq!(files(root.path()), expected, "{selection:?} to {destination}");
    }
}

#[test]
fn no_link_leads_out_of_the_context_or_the_root() {
    let outside = tree(&["secret"]);
    let [absolute, relative] = ["absolute -> ", "relative -> ../../../../.."]
        .map(|link| format!("{link}{}", outside.path().display()));
    let (context, root) = (tree(&["file", &absolute, &relative]), tree(&[&absolute, &relative]));

    for link in ["absolute", "relative"] {
        let error =
            copy(context.path(), &pattern(&format!("{link}/secret")), root.path(), "/", u64::MAX);
        assert_eq!(error.unwrap_err().kind(), io::ErrorKind::NotFound);
        copy(context.path(), &pattern(&format!("{link}/*")), root.path(), "/", u64::MAX).unwrap();
        copy(context.path(), &pattern("file"), root.path(), &format!("/{link}/"), u64::MAX)
            .unwrap();
    }

    assert_eq!(files(outside.path()), ["secret=secret"]);
    let inside = outside.path().strip_prefix("/").unwrap().display();
    assert_eq!(files(root.path()), [format!("{inside}/file=file")]);
}

#[test]
fn a_copy_ends_at_the_limit_of_the_build() {
    let (context, root) = (tree(&["a", "b", "c"]), tree(&[]));
    let error = copy(context.path(), &pattern(""), root.path(), "/", 10_000).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::QuotaExceeded);
    assert_eq!(files(root.path()), ["a=a", "b=b"]);
}

#[test]
fn the_digest_has_content_and_modes_but_no_times() {
    let context = tree(&["d/a", "other"]);
    let disk = DiskAllowance::new(context.path().to_owned(), 0);
    let digest =
        || pattern("d").digest(File::open(context.path()).unwrap().as_fd(), &disk).unwrap();
    let (first, file) = (digest(), context.path().join("d/a"));

    File::open(&file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    fs::write(context.path().join("other"), "changed").unwrap();
    assert_eq!(digest(), first);

    fs::write(&file, "d/b").unwrap();
    let second = digest();
    fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    assert!(second != first && digest() != second);
}

#[test]
fn owners_are_names_or_numbers() {
    let (users, groups) = ("root:x:0:0::/:/bin/sh\napp:x:10:20::/:/bin/sh", "web:x:30:app");
    for (owner, ids, warnings) in [
        ("app", (10, 20), 0),
        ("7", (7, 7), 0),
        ("app:web", (10, 30), 0),
        ("7:root", (7, 0), 0),
        ("app:none", (10, 20), 1),
        ("none:8", (0, 8), 1),
    ] {
        let mut all = Vec::new();
        assert_eq!(
            (owner_ids(owner, users, groups, &mut all), all.len()),
            (ids, warnings),
            "{owner}"
        );
    }
}

#[test]
fn a_hard_link_does_not_get_what_has_replaced_its_first_path() {
    let (context, image) = (tree(&["a/x", "b/x", "c/"]), tree(&[]));
    fs::hard_link(context.path().join("a/x"), context.path().join("c/y")).unwrap();

    copy(context.path(), &pattern("?"), image.path(), "/d/", u64::MAX).unwrap();
    assert_eq!(files(image.path()), ["d/x=b/x", "d/y=a/x"]);
}
