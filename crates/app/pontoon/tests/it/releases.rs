//! The script that installs a signed release, with a local server and a stand-in for the program.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::harness::{require, tests};
use crate::world::CommandOutput;

tests![
    a_signed_release_is_installed,
    a_mirror_cannot_change_a_release,
    the_script_installs_the_client_for_each_system,
    a_failed_client_install_keeps_the_old_binary,
];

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

    /// Publishes and signs a client for this platform, which is a script with this content.
    fn pack_client(&self, platform: &str, script: &str) {
        let name = format!("pontoon-client-1.2.3-{platform}");
        self.sh(&format!(
            "mkdir -p {name}; printf '#!/bin/sh\\n%s\\n' '{script}' > {name}/pontoon
            tar -czf files/{name}.tar.gz {name}"
        ))
        .expect_ok();
        self.sign(&self.directory.path().join("key"));
    }

    /// Runs the script with `home` as the home directory, and with a mock of `uname`.
    fn install_on(&self, system: &str, machine: &str, options: &str) -> CommandOutput {
        self.sh(&format!(
            "mkdir -p mocks; export HOME=$PWD/home PATH=$PWD/mocks:$PATH
            echo 'case $1 in -s) echo {system} ;; -m) echo {machine} ;; esac' > mocks/uname
            chmod +x mocks/uname; sh files/install.sh {options}"
        ))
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

fn the_script_installs_the_client_for_each_system() {
    let release = Release::new("1.2.3");
    for (system, machine, platform) in [
        ("Linux", "x86_64", "linux-x86_64"),
        ("Darwin", "arm64", "macos-aarch64"),
        ("Darwin", "x86_64", "macos-x86_64"),
    ] {
        release.pack_client(platform, &format!("[ $1 = --version ] && echo {platform}"));
        let output = release.install_on(system, machine, "--client").expect_ok().out;
        assert!(output.contains("export PATH="), "{output}");
        assert_eq!(release.sh("home/.local/bin/pontoon --version").out.trim(), platform);
    }

    release.install_on("Linux", "x86_64", "--prefix \"$PWD/a b\" --client").expect_ok();
    assert_eq!(release.sh("ls -A 'a b/bin'").out.trim(), "pontoon");
    assert_eq!(release.sh("ls tmp").out, "");

    for (system, machine, options, reason) in [
        ("Darwin", "arm64", "", "sh install.sh --client"),
        ("Linux", "riscv64", "--client", "no client 1.2.3 for linux on riscv64"),
        ("MINGW64_NT", "x86_64", "--client", "pontoon-client-1.2.3-windows-x86_64.zip"),
        ("Linux", "x86_64", "--client --join x", "--join can't be used with --client"),
        ("Linux", "x86_64", "--client --prefix", "--prefix needs a directory"),
    ] {
        let output = release.install_on(system, machine, &format!("{options} 2>&1 || echo failed"));
        assert!(output.out.contains(reason) && output.out.contains("failed"), "{}", output.out);
    }
}

fn a_failed_client_install_keeps_the_old_binary() {
    let release = Release::new("1.2.3");
    let refuses = |reason: &str| {
        let installed = "ls -A home/.local/bin; cat home/.local/bin/pontoon";
        let before = release.sh(installed).expect_ok().out;
        let error = release.install_on("Linux", "x86_64", "--client").expect_error();
        assert!(error.contains(reason), "{error}");
        assert_eq!(release.sh(installed).out, before);
    };
    release.pack_client("linux-x86_64", "[ $1 = --version ]");
    release.install_on("Linux", "x86_64", "--client").expect_ok();

    release.pack_client("linux-x86_64", "exit 1");
    refuses("doesn't run on this computer");

    release.sh("echo >> files/pontoon-client-1.2.3-linux-x86_64.tar.gz").expect_ok();
    refuses("has the wrong checksum");

    release.sh(&format!("cp pontoon-1.2.3-linux-{ARCH}/pontoon home/.local/bin")).expect_ok();
    refuses("is the server binary");
}
