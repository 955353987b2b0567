//! Which directories get a record, turn by turn.

use super::*;

const GIB: u64 = 1 << 30;

/// A node on which all users but `job` belong to a stack.
#[derive(Default)]
struct Host {
    selection: BindSelection,
    found: Directories,
}

fn mount(user: &str, source: &str, wish: Wish) -> MountedPath {
    MountedPath {
        wish,
        source: source.to_owned(),
        resolved: (wish == Wish::Save).then(|| source.to_owned()),
        ..MountedPath::new(PathKind::Bind, user, "/data")
    }
}

fn plain(source: &str) -> MountedPath {
    mount("web", source, Wish::Unstated)
}

fn holding(bytes: u64) -> Content {
    Content::Directory(DirectorySize { bytes, entries: 1 })
}

impl Host {
    fn with(path: &str, content: Content) -> Self {
        let mut host = Self::default();
        host.set(path, content);
        host
    }

    fn set(&mut self, path: &str, content: Content) {
        self.found.insert(path.to_owned(), DirectoryFacts { resolved: path.to_owned(), content });
    }

    /// Runs one turn, and returns the mounts as the leader would record them.
    fn turn(&mut self, mounts: &[MountedPath]) -> Vec<MountedPath> {
        let mut mounts = mounts.to_vec();
        (self.selection.of_others, self.selection.of_stacks) =
            mounts.iter().cloned().partition(|mount| mount.user == "job");
        self.selection.present = self.selection.select(&mut mounts, &self.found, "/mnt/backups");
        mounts
    }

    /// The problem of the first mount after a turn.
    fn problem(&mut self, mounts: &[MountedPath]) -> String {
        self.turn(mounts).remove(0).mistake.unwrap_or_default()
    }

    fn saved(&self) -> Vec<&str> {
        let active = self.selection.present.values().filter(|it| !it.automatic.is_suspended);
        active.map(|stored| stored.bind.path.as_str()).collect()
    }
}

#[test]
fn a_stacks_directory_is_saved_until_all_of_its_users_exclude_it() {
    let mut host = Host::with("/srv", holding(GIB));
    host.turn(&[mount("job", "/srv", Wish::Unstated)]);
    assert!(host.saved().is_empty(), "it doesn't belong to a stack");

    assert_eq!(host.problem(&[plain("/srv"), mount("cron", "/srv", Wish::Unstated)]), "");
    host.turn(&[mount("web", "/srv", Wish::Exclude)]);
    assert_eq!(host.saved(), ["/srv"], "cron only runs at night");
    host.turn(&[mount("cron", "/srv", Wish::Exclude)]);
    assert!(host.selection.present.is_empty());
}

#[test]
fn a_label_counts_until_its_own_user_drops_it() {
    let mut host = Host::default();
    host.turn(&[mount("job", "/srv", Wish::Save)]);
    let saved = host.selection.present.clone();
    assert_eq!(saved["/srv"].bind.users, ["job".to_owned()].into());

    let relinked = MountedPath { resolved: Some("/b".into()), ..mount("job", "/srv", Wish::Save) };
    for mounts in [vec![], vec![mount("other", "/srv", Wish::Exclude)], vec![relinked]] {
        host.turn(&mounts);
        assert_eq!(host.selection.present, saved);
    }
    host.turn(&[mount("job", "/srv", Wish::Unstated)]);
    assert!(host.selection.present.is_empty());
}

#[test]
fn a_large_directory_is_a_problem_until_it_has_either_label() {
    let many = Content::Directory(DirectorySize { bytes: 1, entries: 100_001 });
    for content in [holding(11 * GIB), many] {
        let mut host = Host::with("/films", content);
        let problem = host.problem(&[plain("/films")]);
        assert!(problem.contains("backup-paths=/data") && problem.contains("backup-exclude=/data"));
        assert!(host.selection.present.is_empty());

        assert_eq!(host.problem(&[mount("web", "/films", Wish::Exclude)]), "");
        assert!(host.saved().is_empty());
        assert_eq!(host.problem(&[mount("web", "/films", Wish::Save)]), "");
        assert_eq!(host.saved(), ["/films"]);
    }
}

#[test]
fn a_growing_directory_is_reported_before_its_backups_stop() {
    let mut host = Host::with("/srv", holding(GIB));
    host.turn(&[plain("/srv")]);

    host.set("/srv", holding(11 * GIB));
    assert!(host.problem(&[plain("/srv")]).contains("has grown past 10 GiB"));
    assert_eq!(host.saved(), ["/srv"]);

    host.set("/srv", holding(21 * GIB));
    assert!(host.problem(&[plain("/srv")]).contains("isn't backed up"));
    assert!(host.selection.present["/srv"].automatic.is_suspended);

    // The node has restarted, and is still measuring.
    host.found.clear();
    host.turn(&[plain("/srv")]);
    assert!(host.selection.present["/srv"].automatic.is_suspended);

    host.turn(&[mount("web", "/srv", Wish::Save)]);
    assert_eq!(host.saved(), ["/srv"]);
}

#[test]
fn a_risky_path_is_never_saved_without_a_label() {
    let unfit = Content::Unfit("another file system is mounted at /pool/a".to_owned());
    for (path, content, expected) in [
        ("/etc/letsencrypt", holding(1), "system or home directory"),
        ("/home/ann", holding(1), "system or home directory"),
        ("/mnt", holding(1), "where backups are stored"),
        ("/srv/db.sqlite", Content::File, "single file"),
        ("/pool", unfit, "/pool/a"),
    ] {
        let mut host = Host::with(path, content);
        let problem = host.problem(&[plain(path)]);
        assert!(problem.contains(expected) && host.saved().is_empty(), "{path}: {problem}");
    }

    let mut host = Host::with("/srv", holding(1));
    let problem = host.problem(&[plain("/srv"), mount("job", "/srv/in", Wish::Unstated)]);
    assert!(problem.contains("would also pause job") && host.saved().is_empty(), "{problem}");
}

#[test]
fn shares_and_the_hosts_own_files_are_no_problem() {
    let mut host = Host::with("/nas", Content::Share);
    host.set("/etc/hosts", Content::File);
    host.found
        .insert("/link".into(), DirectoryFacts { resolved: "/etc".into(), content: holding(1) });

    let mounts = host.turn(&["/nas", "/etc/hosts", "/link"].map(plain));
    let kinds = Vec::from_iter(mounts.iter().map(|mount| mount.kind));
    assert_eq!(kinds, [PathKind::Share, PathKind::Memory, PathKind::Memory]);
    assert!(host.saved().is_empty() && mounts.iter().all(|mount| mount.mistake.is_none()));
}

#[test]
fn a_path_inside_a_saved_directory_is_saved_once() {
    let mut host = Host::with("/app", holding(2));
    host.set("/app/uploads", holding(1));
    // A symbolic link leads out of the outer directory.
    let linked = DirectoryFacts { resolved: "/disk/films".into(), content: holding(1) };
    host.found.insert("/app/films".into(), linked);
    let inner = mount("worker", "/app/uploads", Wish::Unstated);

    let mounts = host.turn(&[inner.clone(), plain("/app"), plain("/app/films")]);
    assert_eq!(host.saved(), ["/app", "/app/films"]);
    assert_eq!(mounts[0].kind, PathKind::Claim);
    assert_eq!(host.selection.present["/app"].automatic.inner_users, ["worker".to_owned()].into());

    host.turn(&[inner, mount("web", "/app", Wish::Exclude)]);
    assert_eq!(host.saved(), ["/app/films", "/app/uploads"]);
}

#[test]
fn only_an_unused_directory_is_forgotten_when_it_vanishes() {
    let mut host = Host::with("/srv", holding(1));
    host.turn(&[plain("/srv")]);
    let mut after = |content, is_unused: bool| {
        host.set("/srv", content);
        host.selection.unused = is_unused.then(|| "/srv".to_owned()).into_iter().collect();
        host.turn(&[]);
        host.saved().len()
    };

    assert_eq!(after(Content::Missing, false), 1);
    assert_eq!(after(holding(1), true), 1);
    assert_eq!(after(Content::Missing, true), 0);
}
