//! Submodules over HTTPS.

use std::fs;
use std::time::Duration;

use super::World;
use super::forge::Forge;

#[test]
fn submodules_are_fetched_at_their_recorded_commits() {
    let Some(world) = World::new(&["git-lfs"]) else { return };
    let (forge, other) = (Forge::private(&world), Forge::start(&world));
    let url = &other.url;
    world.sh(&format!(
        "new x/inner; lfs '*.png'; echo picture > logo.png; commit
        new x/lib; module inner x/inner ../inner; link stray x/inner; commit
        new site; module vendor/lib x/lib ../x/lib; module public x/lib {url}/x/lib
        module unwanted x/lib ../none; echo 'update = none' >> .gitmodules
        printf '[submodule \"a\"]\\npath = ../outside\\nurl = ../x/lib\\n' >> .gitmodules; commit
        cd ../x/lib; echo newer > name; commit"
    ));

    // In version 0, a server gives an older commit only with the history.
    for is_version_0 in [false, true] {
        forge.state.lock().is_version_0 = is_version_0;
        let fetched = world.read(&forge.request(&world, "site", &[&other])).unwrap();
        for lib in ["vendor/lib", "public"] {
            assert_eq!(fetched.text(&format!("{lib}/name")), "x/lib");
            assert_eq!(fetched.text(&format!("{lib}/inner/logo.png")), "picture");
        }

        assert_eq!(fetched.commit.submodules, ["unwanted", "public/stray", "vendor/lib/stray"]);
        for path in &fetched.commit.submodules {
            assert_eq!(fs::read_dir(fetched.root.join(path)).unwrap().count(), 0);
        }
        assert_eq!(fs::read_dir(fetched.root.parent().unwrap()).unwrap().count(), 1);
    }
    assert!(other.has_seen_no_login());
}

#[test]
fn only_public_submodules_are_fetched_anonymously() {
    let Some(world) = World::new(&[]) else { return };
    let (forge, other) = (Forge::private(&world), Forge::start(&world));
    world.sh(&format!("new lib; commit; new site; module a lib {}/lib; commit", other.url));
    let mut request = forge.request(&world, "site", &[&other]);
    request.has_anonymous_submodules = true;
    assert_eq!(world.read(&request).unwrap().text("a/name"), "lib");

    for url in ["../lib".to_owned(), format!("{}/lib", forge.url)] {
        world.sh(&format!("cd site; rm .gitmodules; module a lib {url}; commit"));
        world.refuses(&request, &["submodule a", "--submodules", "needs credentials"]);
    }
    request.has_anonymous_submodules = false;
    assert_eq!(world.read(&request).unwrap().text("a/name"), "lib");
}

#[test]
fn a_failure_names_the_submodule() {
    let Some(world) = World::new(&[]) else { return };
    let (forge, other) = (Forge::private(&world), Forge::private(&world));
    let request = forge.request(&world, "site", &[&other]);
    let id = world.sh("new lib; commit; git rev-parse HEAD; new other; commit; new site");
    let set_url = |url: &str| {
        world.sh(&format!("cd site; rm -f .gitmodules; module a lib {url}; commit"));
    };

    set_url(&format!("{}/lib", other.url));
    world.refuses(&request, &["submodule a from https://", "needs credentials"]);
    assert!(other.has_seen_no_login());
    set_url(&format!("{}/lib", other.url.replace("://", "://me:pw@")));
    assert_eq!(world.read(&request).unwrap().text("a/name"), "lib");

    set_url(&format!("file://{}/lib", world.path().display()));
    world.refuses(&request, &["submodule a", "must begin with"]);
    set_url("../other");
    world.refuses(&request, &["submodule a", &id]);

    set_url("../lib");
    forge.answer("/lib/", "429 No\r\nRetry-After: 600", "");
    assert_eq!(world.read(&request).unwrap_err().retry_in, Some(Duration::from_secs(600)));
}

#[test]
fn their_depth_number_and_size_are_limited() {
    let Some(world) = World::new(&[]) else { return };
    let forge = Forge::start(&world);
    let request = |name| forge.request(&world, name, &[]);
    world.sh("new 0; commit
        for n in 1 2 3 4 5 6; do new $n; module a $((n - 1)) ../$((n - 1)); commit; done
        new many; for n in $(seq 101); do module $n 0 ../0; done; commit");
    assert_eq!(world.read(&request("5")).unwrap().text("a/a/a/a/a/name"), "0");
    world.refuses(&request("6"), &["up to 5 deep"]);
    world.refuses(&request("many"), &["up to 100 submodules"]);

    // Alone, this file fits, and only the server lacks it.
    world.sh("new large; echo '* filter=lfs' > .gitattributes
        printf 'version https://git-lfs.github.com/spec/v1\noid sha256:%064d\nsize %d\n' \
            0 $((2047 << 20)) > a
        commit; new site; truncate -s 2M b; module lib large ../large; commit");
    forge.answer("/batch", "404 No", "");
    world.refuses(&request("large"), &["404"]);
    world.refuses(&request("site"), &["submodule lib", "2 GiB"]);
}
