//! Apps in directories that stand for a container's layers.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::UNIX_EPOCH;

use super::*;

const DATABASE: &str = "SQLite format 3\0rows";

fn write(root: &Path, files: &[(&str, &str)]) {
    for (path, content) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }
}

fn found_in(app: &str, image: &[(&str, &str)], written: &[(&str, &str)]) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let [layer, upper] = ["layer", "upper"].map(|name| dir.path().join(name));
    write(&layer, image);
    write(&upper, written);
    fs::create_dir_all(layer.join(&app[1..])).unwrap();
    symlink(app, layer.join("current")).unwrap();
    let container = AppContainer {
        upper,
        layers: vec![layer.clone()],
        root: layer,
        working_directory: "/current/".to_owned(),
        volumes: vec!["/volume".to_owned()],
        free_bytes: u64::MAX,
    };
    AppFiles::find(&container).unwrap().paths().cloned().collect()
}

fn found(image: &[(&str, &str)], written: &[(&str, &str)]) -> Vec<String> {
    found_in("/app", image, written)
}

#[test]
fn a_database_is_found_anywhere_but_among_scratch_files() {
    let scratch = [
        "tmp/a.db",
        "var/tmp/a.db",
        "run/a.db",
        "var/cache/a.db",
        "var/lib/rpm/rpmdb.sqlite",
        "root/.cache/a.db",
        "root/.cargo/a.db",
        "srv/http_cache.sqlite",
        "srv/profile/Local State",
        "srv/profile/Default/a.db",
        "srv/celerybeat-schedule.db",
        "volume/a.db",
    ];
    let scratch = scratch.map(|path| (path, DATABASE));
    for app in ["/", "/srv", "/tmp"] {
        assert_eq!(found_in(app, &[], &scratch), [""; 0], "in {app}");
    }

    let page = format!("{DATABASE:512}");
    let data = [("app.db", DATABASE), ("data/store", page.as_str()), ("geocache/a.db", DATABASE)];
    assert_eq!(found_in("/srv", &[], &data), ["/app.db", "/data/store", "/geocache/a.db"]);
    assert_eq!(found_in("/tmp/app", &[], &[("tmp/app/a.db", DATABASE)]), ["/tmp/app/a.db"]);

    let names = Vec::from_iter((100..300).map(|number| format!("data/{number}.db")));
    let tenants = Vec::from_iter(names.iter().map(|name| (name.as_str(), DATABASE)));
    assert_eq!(found(&[], &tenants), ["/data/100.db", "/data"]);
}

#[test]
fn uploads_are_below_the_working_directory_and_hide_no_code() {
    let written = ["uploads/a", "srv/media/a", "usr/share/icons/a.png", "home/a/.icons/a.png"];
    let written = written.map(|path| (path, "photo"));
    assert_eq!(found_in("/", &[], &written), ["/srv/media", "/uploads"]);
    assert_eq!(found_in("/srv", &[], &written), ["/srv/media"]);
    assert_eq!(found_in("/uploads", &[], &written), [""; 0]);
    assert_eq!(found_in("/app/site", &[], &[("app/media/a", "photo")]), ["/app/media"]);

    let code = [("app/upload/views.py", "code")];
    let written = [("app/upload/debug.log", "line"), ("app/upload/files/a.pdf", "text")];
    assert_eq!(found(&code, &written), ["/app/upload/files"]);

    let rails = [("rails/config/application.rb", "")];
    assert_eq!(found_in("/rails", &rails, &[("rails/storage/a/key", "photo")]), ["/rails/storage"]);
}

#[test]
fn only_what_the_app_has_written_is_data() {
    let shipped = [("app/cities.db", DATABASE), ("app/media/logo.png", "logo")];
    let image = [&shipped[..], &[("app/src/manage.py", "")]].concat();
    let scratch = [
        ("app/media/__pycache__/a.pyc", "code"),
        ("app/staticfiles/media/a.css", "style"),
        ("app/static/admin/a.png", "icon"),
        ("app/static/editor/media/plugin.js", "code"),
        ("app/build/static/media/a.png", "icon"),
        ("app/tmp/a.sqlite3", DATABASE),
        ("app/notes.db", "not a SQLite database"),
        ("app/cities.db-shm", "index"),
    ];
    assert_eq!(found(&image, &[&shipped[..], &scratch[..]].concat()), [""; 0]);

    let data = [("app/src/db.sqlite3", DATABASE), ("app/media/cache/a.png", "photo")];
    assert_eq!(found(&image, &data), ["/app/src/db.sqlite3", "/app/media"]);
    assert_eq!(found(&image, &[shipped[0], ("app/cities.db-wal", "row")]), ["/app/cities.db"]);
    assert_eq!(found(&image, &[("app/src/faces/2027/a.JPG", "photo")]), ["/app/src/faces"]);
}

fn moved() -> MovedFiles {
    let links = [("/app/db/a.sqlite3", "a.sqlite3"), ("/app/media", "media"), ("/app/b", "../b")];
    MovedFiles {
        directory: "/app/storage".to_owned(),
        links: links.map(|(path, name)| (path.to_owned(), name.to_owned())).into(),
        databases: ["/app/db/a.sqlite3".to_owned()].into(),
        ..MovedFiles::default()
    }
}

#[test]
fn a_copy_has_the_logs_and_deletes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let [root, volume] = ["root", "volume"].map(|name| dir.path().join(name));
    let files = [
        ("app/db/a.sqlite3", "rows"),
        ("app/db/a.sqlite3-wal", "last row"),
        ("app/media/a/b.png", "photo"),
        ("app/storage/key", "blob"),
        ("app/b", "outside"),
    ];
    write(&root, &files);
    // An earlier attempt was interrupted.
    write(&volume, &[(".pontoon-moving/files/key", "bl"), ("a.sqlite3-journal", "stale")]);
    let read = |name: &str| fs::read_to_string(volume.join(name)).unwrap();

    moved().copy(&root, &volume, false).unwrap();
    let copied = ["a.sqlite3", "a.sqlite3-wal", "media/a/b.png", "key"].map(read);
    assert_eq!(copied, ["rows", "last row", "photo", "blob"]);
    let mut names = Vec::from_iter(fs::read_dir(&volume).unwrap().map(|it| it.unwrap().path()));
    names.sort();
    assert_eq!(names.len(), 5, "{names:?}");
    assert!(names[0].join("a.sqlite3-journal").exists() && !dir.path().join("b").exists());

    // A later container only has links, and the image's files below the mount.
    let later = dir.path().join("later");
    write(&later, &[("app/storage/key", "shipped")]);
    moved().link(&later).unwrap();
    moved().copy(&later, &volume, true).unwrap();
    assert_eq!(["a.sqlite3", "media/a/b.png", "key"].map(read), ["rows", "photo", "blob"]);
}

#[test]
fn links_replace_the_files_of_the_image_once() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    write(root, &[("srv/media/logo.png", "logo")]);
    symlink("/srv", root.join("app")).unwrap();

    moved().link(root).unwrap();
    let database = root.join("srv/db/a.sqlite3");
    assert_eq!(fs::read_link(&database).unwrap(), Path::new("/app/storage/a.sqlite3"));
    assert_eq!(fs::read_link(root.join("srv/media")).unwrap(), Path::new("/app/storage/media"));

    fs::remove_file(&database).unwrap();
    fs::write(&database, "new").unwrap();
    moved().link(root).unwrap();
    assert_eq!(fs::read_to_string(&database).unwrap(), "new");
}
