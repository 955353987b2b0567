//! Deploy keys, with OpenSSH's client and server.

use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::{fs, thread};

use pontoon_test_support::{find_program, free_address, is_root};

use super::forge::Forge;
use super::{World, isolated};
use crate::GitRequest;
use crate::access::Access;
use crate::location::Location;

const SET_UP: &str = r#"
    for name in key host other; do ssh-keygen -q -t ed25519 -N '' -f $name; done
    printf 'git:*:0:0::%s:/bin/sh\nsshd:*:65533:65534::/run/sshd:/bin/false\n' "$HOME" > passwd
    printf '%s\n' "HostKey $HOME/host" "AuthorizedKeysFile $HOME/key.pub" 'StrictModes no' \
        'UsePAM no' "SetEnv PATH=$HOME:$PATH GIT_CONFIG_NOSYSTEM=1" > sshd_config
"#;
/// Serves one connection, with the users and the directory that `sshd` needs.
const SERVE: &str = r#"
    mount -t tmpfs none /run; mkdir /run/sshd; mount --bind passwd /etc/passwd
    exec "$0" -i -f "$HOME/sshd_config" -E "$HOME/sshd.log"
"#;

/// Starts a server, and returns its URL for the directory of the repositories.
fn start(programs: &[&str]) -> Option<(World, String)> {
    let world = World::new(&[programs, &["ssh", "ssh-keygen", "unshare"]].concat())?;
    let (sshd, home) = (find_program("sshd").filter(|_| is_root())?, world.path().to_owned());
    world.sh(SET_UP);

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("ssh://git@{}{}", listener.local_addr().unwrap(), home.display());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (stream, mut server) = (OwnedFd::from(stream), isolated("unshare", &home));
            server.args(["--mount", "sh", "-ec", SERVE]).arg(&sshd);
            server.stdin(stream.try_clone().unwrap()).stdout(stream).status().unwrap();
        }
    });
    Some((world, url))
}

fn request(world: &World, url: &str, key: &str) -> GitRequest {
    GitRequest {
        ssh_key: fs::read_to_string(world.path().join(key)).unwrap(),
        ..world.request(url)
    }
}

#[test]
fn the_first_host_key_is_returned_and_no_other_is_accepted() {
    let Some((world, url)) = start(&[]) else { return };
    world.sh(r#"new "it's a; \$site!"; commit"#);
    let first = request(&world, &format!("{url}/it's%20a; $site!"), "key");
    let listed = world.read(&GitRequest { wants_files: false, ..first.clone() }).unwrap().commit;
    assert!(listed.host_key.contains(&world.sh("cut -d ' ' -f 2 host.pub")), "{listed:?}");

    // As saved on Windows, and without the last newline.
    let ssh_key = first.ssh_key.trim().replace('\n', "\r\n");
    let pinned = GitRequest { ssh_key, known_hosts: listed.host_key.clone(), ..first };
    for setting in ["", "AcceptEnv GIT_PROTOCOL"] {
        world.sh(&format!("echo {setting} >> sshd_config"));
        let fetched = world.read(&pinned).unwrap();
        assert_eq!(fetched.text("name"), "it's a; $site!");
        assert_eq!((&fetched.commit.id, fetched.commit.host_key.as_str()), (&listed.id, ""));
    }

    let known_hosts = listed.host_key.replace("127.0.0.1", "a.test");
    world.refuses(&GitRequest { known_hosts, ..pinned.clone() }, &["no valid host key"]);
    let fingerprint =
        world.sh("cp other host; cp other.pub host.pub; ssh-keygen -lf host | cut -d ' ' -f 2");
    world.refuses(&pinned, &["differs from the known one", &fingerprint]);
}

#[test]
fn each_failure_is_told_apart() {
    let Some((world, url)) = start(&[]) else { return };
    world.sh("ssh-keygen -q -t ed25519 -a 1 -N secret -f locked; sed 4d key > cut
        ssh-keygen -q -t ecdsa -m PEM -N secret -f locked.pem
        ssh-keygen -q -t ecdsa -m PEM -N '' -f key.pem; cat key.pem.pub >> key.pub
        new site; commit; new long --object-format=sha256; commit");
    let site = |key| request(&world, &format!("{url}/site"), key);
    assert_eq!(world.read(&site("key.pem")).unwrap().text("name"), "site");

    for (key, expected) in [
        ("other", "refuses the SSH key"),
        ("locked", "has a passphrase"),
        ("locked.pem", "has a passphrase"),
        ("key.pub", "not a private key"),
        ("cut", "cannot read the SSH key"),
    ] {
        world.refuses(&site(key), &[expected]);
    }
    world.refuses(&world.request(&format!("{url}/site")), &["needs a key"]);
    world.refuses(&GitRequest { branch: "a".to_owned(), ..site("key") }, &["branch a not found"]);
    world.refuses(&request(&world, &format!("{url}/none"), "key"), &["to be a git repository"]);
    world.refuses(&request(&world, &format!("{url}/long"), "key"), &["SHA-256"]);
    world.refuses_loopback(&GitRequest {
        url: url.replace("127.0.0.1", "localhost"),
        ..site("key")
    });

    let error = world.read(&request(&world, &format!("ssh://git@{}/a", free_address()), "key"));
    let error = error.unwrap_err();
    assert!(error.message.contains("refused") && error.retry_in.is_some(), "{error}");
}

#[test]
fn submodules_and_large_files_use_the_key() {
    let Some((world, url)) = start(&["git-lfs"]) else { return };
    world.sh("new lib; lfs '*.png'; echo picture > logo.png; commit
        new site; module a lib ../lib; commit; cd ../lib; echo newer > name; commit");
    let forge = Forge::start(&world);
    forge.state.lock().login = Some("Bearer a");
    let site =
        GitRequest { ca: forge.ca.clone(), ..request(&world, &format!("{url}/site"), "key") };
    world.refuses(&site, &["submodule a", "logo.png from Git LFS", "git-lfs-authenticate"]);

    let header = serde_json::json!({"Authorization": "Bearer a"});
    let link =
        serde_json::json!({"href": format!("{}/lib.git/info/lfs", forge.url), "header": header});
    forge.state.lock().storage = Some((forge.url.clone(), header));
    let script = format!("#!/bin/sh\n[ \"$*\" = \"$HOME/lib download\" ] && echo '{link}'\n");
    fs::write(world.path().join("script"), script).unwrap();
    world.sh("install script git-lfs-authenticate");

    let fetched = world.read(&site).unwrap();
    assert_eq!([fetched.text("a/name"), fetched.text("a/logo.png")], ["lib", "picture"]);
}

#[test]
fn only_the_repositorys_host_gets_the_key() {
    let Some(world) = World::new(&["ssh-keygen"]) else { return };
    world.sh("ssh-keygen -q -t ed25519 -N '' -f key");
    let request = request(&world, "git@a.test:site", "key");
    let access = Access::new(&request, pontoon_egress::Reach::OtherMachines).unwrap();
    for (url, expected) in [("git@A.test:x", "git@a.test:x"), ("git@b.test:x", "https://b.test/x")]
    {
        assert_eq!(access.usable(Location::parse(url).unwrap()).unwrap().to_string(), expected);
    }
}
