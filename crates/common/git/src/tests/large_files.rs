//! Git LFS, with pointers and objects that `git-lfs` has made.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use serde_json::{Value, json};

use super::World;
use super::forge::Forge;

const LOGO: &str = "new site; lfs '*.png'; echo picture > logo.png; commit";

#[test]
fn pointers_are_replaced_where_the_attributes_say_so() {
    let Some(world) = World::new(&["git-lfs"]) else { return };
    world.sh(
        "new site; lfs '*.png'; mkdir docs deep; for n in $(seq 101); do echo $n > $n.png; done
        cp 1.png copy.png; chmod +x copy.png; touch empty.png
        echo '*.png -filter' > docs/.gitattributes; git lfs pointer --file 1.png > docs/a.png
        cp docs/a.png pointer.txt; echo '/a.bin filter=lfs' > deep/.gitattributes
        echo deep > deep/a.bin; commit; git show HEAD:deep/a.bin | grep -q ^oid",
    );
    let fetched = world.read(&Forge::private(&world).request(&world, "site", &[])).unwrap();

    world.sh(&format!("diff -r -x .git site {} >&2", fetched.root.display()));
    assert!(fetched.text("docs/a.png").starts_with("version "));
    assert_eq!(
        fetched.root.join("copy.png").metadata().unwrap().permissions().mode() & 0o777,
        0o755
    );
}

#[test]
fn another_server_gets_only_the_headers_of_the_batch() {
    let Some(world) = World::new(&["git-lfs"]) else { return };
    world.sh(LOGO);
    let (forge, storage) = (Forge::private(&world), Forge::start(&world));
    let request = forge.request(&world, "site", &[&storage]);
    let logo = || world.read(&request).unwrap().text("logo.png");

    let object = world.sh("find site/.git/lfs/objects -type f");
    forge.answer("/.git/lfs/", &format!("302 Found\r\nLocation: {}/{object}", storage.url), "");
    assert_eq!(logo(), "picture");
    forge.state.lock().storage = Some((storage.url.clone(), Value::Null));
    assert_eq!(logo(), "picture");
    assert!(storage.has_seen_no_login());

    storage.state.lock().login = Some("Bearer a");
    world.refuses(&request, &["logo.png from Git LFS", "401"]);
    forge.state.lock().storage = Some((storage.url.clone(), json!({"Authorization": "Bearer a"})));
    assert_eq!(logo(), "picture");
    forge.state.lock().storage = Some((storage.url.replace("https", "http"), Value::Null));
    world.refuses(&request, &["logo.png from Git LFS", "without TLS"]);

    let own = Forge::start(&world);
    let url = format!("{}/site.git/info/lfs", own.url);
    world.sh(&format!("cd site; git config -f .lfsconfig lfs.url {url}; commit"));
    let fetched = world.read(&forge.request(&world, "site", &[&own])).unwrap();
    assert!(fetched.text("logo.png") == "picture" && own.has_seen_no_login());
}

#[test]
fn a_failure_names_the_file_and_says_whether_it_may_pass() {
    let Some(world) = World::new(&["git-lfs"]) else { return };
    let oid = world.sh(&format!("{LOGO}; sha256sum logo.png | cut -c -64"));
    let forge = Forge::start(&world);
    let request = forge.request(&world, "site", &[]);
    let refusal = |code: u16| {
        json!({"objects": [{"oid": oid, "error": {"code": code, "message": "no"}}]}).to_string()
    };

    for (part, head, body, expected, seconds) in [
        ("/batch", "404 No", "", "404", None),
        ("/batch", "403 No", r#"{"message": "over the quota"}"#, "over the quota", None),
        ("/batch", "429 No\r\nRetry-After: 600", "", "429", Some(600)),
        ("/batch", "200 OK", "<html>", "malformed", None),
        ("/batch", "200 OK", r#"{"objects": []}"#, "leaves it out", None),
        ("/batch", "200 OK", r#"{"objects": [], "transfer": "tus"}"#, "transfer tus", None),
        ("/batch", "200 OK", refusal(404).as_str(), "git lfs push", None),
        ("/batch", "200 OK", refusal(503).as_str(), "says: no", Some(0)),
        ("/.git/lfs/", "503 No", "", "503", Some(0)),
        ("/.git/lfs/", "200 OK", "pic", "have 8 bytes", None),
        ("/.git/lfs/", "200 OK", "picture\nmore", "have 8 bytes", None),
        ("/.git/lfs/", "200 OK", "PICTURE\n", "another SHA-256", None),
    ] {
        forge.answer(part, head, body);
        let error = world.read(&request).unwrap_err();
        assert!(error.message.starts_with("fetch logo.png from Git LFS: "), "{error}");
        assert!(error.message.contains(expected), "{error}");
        assert_eq!(error.retry_in, seconds.map(Duration::from_secs), "{error}");
    }
}

#[test]
fn a_pointer_that_cannot_be_followed_is_refused() {
    let Some(world) = World::new(&[]) else { return };
    let request = Forge::start(&world).request(&world, "site", &[]);
    world.sh("new site; echo '* filter=lfs' > .gitattributes");
    for (lines, expected) in [
        ("oid sha256:%063d\\nsize 1", "malformed"),
        ("ext-0-a sha256:0\\noid sha256:%064d\\nsize 1", "extension"),
        ("oid sha256:%064d\\nsize 18446744073709551615", "2 GiB"),
    ] {
        let version = "version https://git-lfs.github.com/spec/v1";
        world.sh(&format!("cd site; printf '{version}\\n{lines}\\n' 0 > a; commit"));
        world.refuses(&request, &["fetch a from Git LFS", expected]);
    }
}
