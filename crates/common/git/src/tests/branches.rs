//! One repository over HTTPS.

use std::process::Command;
use std::{env, fs};

use pontoon_egress::Reach;

use super::World;
use super::forge::Forge;
use crate::{GitRequest, fetch};

#[test]
fn the_files_are_those_of_the_branch_in_both_versions_of_the_protocol() {
    let Some(world) = World::new(&[]) else { return };
    // Similar files and directories arrive as deltas.
    let id = world.sh("new site; commit; git checkout -qb next; touch empty; ln -s name link
        for n in 1 2 3 4; do
            mkdir $n; touch $(seq -f $n/%g 30); seq 50000 | sed ${n}0000d > $n/a
        done
        commit; git rev-parse HEAD; git checkout -q main");
    let forge = Forge::private(&world);
    let request = forge.request(&world, "site", &[]);
    let on = |branch: &str| GitRequest { branch: branch.to_owned(), ..request.clone() };

    for is_version_0 in [false, true] {
        forge.state.lock().is_version_0 = is_version_0;
        let fetched = world.read(&on("next")).unwrap();
        assert_eq!(fetched.commit.id, id);
        let root = fetched.root.display();
        world.sh(&format!("cd site; git checkout -q next; diff -r -x .git . {root} >&2"));

        world.sh("git -C site checkout -q main");
        let listing = GitRequest { wants_files: false, wants_branches: true, ..on("") };
        let listed = world.read(&listing).unwrap();
        assert_eq!(Vec::from_iter(&listed.commit.branches), [(&"next".to_owned(), &id)]);
        assert_eq!(listed.commit.id, world.sh("git -C site rev-parse main"));
        assert!(!listed.root.exists());
        world.refuses(&on("nex"), &["branch nex not found"]);
    }

    let wrong = Some(("me".to_owned(), "other".to_owned()));
    world.refuses(&GitRequest { login: wrong, ..on("") }, &["credentials were not accepted"]);
    world.refuses(&GitRequest { login: None, ..on("") }, &["needs credentials"]);
    world.refuses_loopback(&request);
}

#[test]
fn sha256_and_an_empty_repository_are_named() {
    let Some(world) = World::new(&[]) else { return };
    world.sh("new empty; new site --object-format=sha256; commit");
    let forge = Forge::start(&world);
    for is_version_0 in [false, true] {
        forge.state.lock().is_version_0 = is_version_0;
        world.refuses(&forge.request(&world, "site", &[]), &["by SHA-256, which is not supported"]);
        world.refuses(&forge.request(&world, "empty", &[]), &["no default branch"]);
    }
}

#[test]
fn a_redirect_after_the_login_is_followed_or_named() {
    let Some(world) = World::new(&[]) else { return };
    world.sh("new site; commit");
    let (forge, other) = (Forge::private(&world), Forge::private(&world));
    let request = forge.request(&world, "old", &[&other]);
    let redirect = |to: &str| forge.answer("/old/", &format!("301 Moved\r\nLocation: {to}"), "");

    redirect("/site/info/refs?service=git-upload-pack");
    assert_eq!(world.read(&request).unwrap().text("name"), "site");

    forge.answer("/old/", "200 OK\r\nContent-Type: text/html", "Sign in");
    world.refuses(&request, &["answers with a page"]);

    redirect("/user/login?token=secret");
    let target = format!("redirects to {}/user/login;", forge.url);
    world.refuses(&request, &["301", &target]);

    redirect(&format!("{}/site/info/refs?service=git-upload-pack", other.url));
    world.refuses(&request, &[&format!("has moved to {}/site,", other.url)]);
    other.state.lock().login = None;
    assert_eq!(world.read(&request).unwrap().text("name"), "site");
    assert!(other.has_seen_no_login());
}

/// It runs itself again, to measure a process without other tests and without the server.
#[test]
fn neither_a_file_nor_a_delta_is_whole_in_memory() {
    const VARIABLE: &str = "PONTOON_TEST_GIT_REQUEST";
    const FILE_KIB: u64 = 32 << 10;
    let peak_kib = || -> u64 {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        status.split("VmHWM:").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap()
    };
    let Some(world) = World::new(&[]) else { return };
    if let Ok(request) = env::var(VARIABLE) {
        let request: GitRequest = serde_json::from_str(&request).unwrap();
        world.read(&GitRequest { wants_files: false, ..request.clone() }).unwrap();
        let before = peak_kib();
        fetch::read(&request, Reach::AnyServer).unwrap();
        assert!(peak_kib() - before < FILE_KIB / 2, "{before} to {} KiB", peak_kib());
        return;
    }

    world.sh(&format!("new site; truncate -s {FILE_KIB}K a b; echo more >> b; commit"));
    let request = Forge::start(&world).request(&world, "site", &[]);
    let request = GitRequest { directory: world.path().to_owned(), ..request };
    let mut again = Command::new(env::current_exe().unwrap());
    again.args(["--exact", std::thread::current().name().unwrap()]);
    let output = again.env(VARIABLE, serde_json::to_string(&request).unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    world.sh("cmp site/a files/a; cmp site/b files/b");
}
