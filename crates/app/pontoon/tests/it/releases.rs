//! The script that installs a signed release, with a local server and a stand-in for the program.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::harness::{require, tests};
use crate::world::CommandOutput;

tests![a_signed_release_is_installed, a_mirror_cannot_change_a_release];

const ARCH: &str = std::env::consts::ARCH;

/// A directory with the key, and with the published files in `files`.
struct Release {
    directory: TempDir,
    url: String,
}

impl Release {
    fn new(version: &str) -> Self {
        ["curl", "ssh-keygen"].into_iter().for_each(|program| drop(require(program)));
        let directory = tempfile::tempdir().unwrap();
        let release = Self { url: serve(directory.path().join("files")), directory };

        release.sh("mkdir files tmp; ssh-keygen -q -t ed25519 -N '' -f key").expect_ok();
        release.pack(version, "installed");
        release.sign(&release.directory.path().join("key"));
        release
    }

    fn sh(&self, script: &str) -> CommandOutput {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(&self.directory);
        shell.env("no_proxy", "*").env("TMPDIR", self.directory.path().join("tmp"));
        CommandOutput::from(shell.output().unwrap())
    }

    /// Publishes a program that prints this word and its arguments.
    fn pack(&self, version: &str, word: &str) {
        let name = format!("pontoon-{version}-linux-{ARCH}");
        self.sh(&format!(
            "mkdir -p {name}; printf '#!/bin/sh\\nprintf \"%%s,\" {word} \"$@\"' > {name}/pontoon
            chmod +x {name}/pontoon; tar -czf files/{name}.tar.gz {name}"
        ))
        .expect_ok();
    }

    fn sign(&self, key: &Path) {
        let mut sign =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../packaging/sign"));
        sign.arg(key).arg(&self.url).arg(self.directory.path().join("files"));
        CommandOutput::from(sign.output().unwrap()).expect_ok();
    }

    /// Why this release's script refuses what the mirror has.
    fn refusal(&self, mirror: &Self) -> String {
        let output = self.sh(&format!("PONTOON_DOWNLOAD_URL={} sh files/install.sh", mirror.url));
        assert_eq!((&*output.out, &*self.sh("ls tmp").out), ("", ""));
        output.expect_error()
    }
}

/// Serves the files of a directory until the process ends, and returns the URL.
fn serve(directory: PathBuf) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let file = fs::read(directory.join(&head[0].split(' ').nth(1).unwrap()[1..]));

            let status = if file.is_ok() { "200 OK" } else { "404 Not Found" };
            write!(stream, "HTTP/1.0 {status}\r\n\r\n").unwrap();
            stream.write_all(&file.unwrap_or_default()).unwrap();
        }
    });
    url
}

fn a_signed_release_is_installed() {
    let release = Release::new("1.2.3");
    let piped = format!("curl -fsS {}/install.sh | sh -s -- --label 'a b'", release.url);
    assert_eq!(release.sh(&piped).expect_ok().out, "installed,install,--label,a b,");
    assert_eq!(release.sh("ls tmp").out, "");

    for missing in 2..10 {
        let cut_short = release.sh(&format!("head -c -{missing} files/install.sh | sh"));
        assert_eq!(cut_short.out, "", "without the last {missing} bytes");
    }
}

fn a_mirror_cannot_change_a_release() {
    let release = Release::new("1.2.3");
    let key = release.directory.path().join("key");
    let refuses = |mirror: &Release, why: &str| {
        let refusal = release.refusal(mirror);
        assert!(refusal.contains(why), "{refusal}");
    };

    let mirror = Release::new("1.2.3");
    refuses(&mirror, "does not have the release's signature");

    mirror.sign(&key);
    mirror.pack("1.2.3", "changed");
    refuses(&mirror, "has the wrong checksum");

    mirror.sh("cd files; sha256sum *.tar.gz > SHA256SUMS").expect_ok();
    refuses(&mirror, "does not have the release's signature");

    mirror.sh("rm files/SHA256SUMS.sig").expect_ok();
    refuses(&mirror, "cannot download SHA256SUMS.sig");

    let older = Release::new("1.2.2");
    older.sign(&key);
    refuses(&older, "has no Pontoon 1.2.3");
}
