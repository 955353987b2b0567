//! Installation with `pontoon install` and with packages, in a temporary root directory.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::harness::{require, tests};
use crate::world::{CommandOutput, binary};

tests![
    install_and_uninstall_support_a_root_directory,
    a_local_machine_refuses_an_upgrade,
    licenses_prints_the_notices,
    packages_are_built,
];

/// The third-party notices in the source tree.
const NOTICES: &str = include_str!("../../../../../THIRD-PARTY-NOTICES");

/// Runs a command that must succeed, and returns its standard output.
fn run(command: &mut Command) -> String {
    CommandOutput::from(command.output().unwrap()).expect_ok().out
}

/// Has systemd verify Pontoon's units below `root`, which an installation or a package has put
/// there.
fn verify_units(root: &Path) {
    let units = root.join("usr/lib/systemd/system");
    fs::create_dir_all(&units).unwrap();
    // Pontoon's units refer to these targets, which exist on every system.
    let targets = ["sysinit", "basic", "shutdown", "network-online", "nss-lookup", "multi-user"];
    for target in targets {
        fs::write(units.join(format!("{target}.target")), "[Unit]\n").unwrap();
    }
    let mut command = Command::new("systemd-analyze");
    command.args(["verify", "--man=no", "pontoon.service", "pontoon-pods.service"]);
    let out = command.arg(format!("--root={}", root.display())).output().unwrap();
    let errors = String::from_utf8(out.stderr).unwrap();
    assert!(out.status.success() && errors.is_empty(), "{errors}");
}

fn install_and_uninstall_support_a_root_directory() {
    require("systemd-analyze");
    require("find");
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().to_str().unwrap();
    let install = ["install", "--root", root, "--node-name", "a"];
    run(Command::new(binary()).args(install));
    let installed_binary = temp.path().join("usr/local/bin/pontoon");
    assert!(run(Command::new(&installed_binary).arg("--version")).starts_with("pontoon "));
    verify_units(temp.path());
    // The installed binary can install itself again.
    run(Command::new(&installed_binary).args(["install", "--root", root]));
    // Another prefix moves the installation. The next one keeps it there without the option.
    run(Command::new(binary()).args(["install", "--root", root, "--prefix", "/opt/pontoon"]));
    assert!(!installed_binary.exists());
    run(Command::new(binary()).args(["install", "--root", root]));
    assert!(!installed_binary.exists() && temp.path().join("opt/pontoon/bin/pontoon").exists());
    // All these installations kept the daemon's option of the first.
    let settings = fs::read_to_string(temp.path().join("etc/default/pontoon")).unwrap();
    assert!(settings.contains("PONTOON_OPTIONS=\"--node-name=a\"\n"), "{settings}");
    run(Command::new(binary()).args(["uninstall", "--root", root]));
    let remaining = run(Command::new("find").arg(root).args(["-name", "*pontoon*"]));
    assert_eq!(remaining, "");
}

/// A local machine shares the files of the host, so an upgrade there would replace the host's
/// program. The variable `PONTOON_MACHINE` marks commands inside a local machine.
fn a_local_machine_refuses_an_upgrade() {
    let mut command = Command::new(binary());
    command.args(["upgrade", "/nonexistent"]).env("PONTOON_MACHINE", "a");
    let error = CommandOutput::from(command.output().unwrap()).expect_error();
    assert!(error.contains("a is a local machine"), "{error}");
}

fn licenses_prints_the_notices() {
    assert!(run(Command::new(binary()).arg("licenses")) == NOTICES);
    let json = run(Command::new(binary()).args(["licenses", "--output", "json"]));
    assert!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["notices"] == NOTICES);
    // As in `pontoon licenses | head`. The text is longer than a pipe's buffer.
    let mut command = Command::new(binary());
    command.arg("licenses").stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

fn packages_are_built() {
    for program in ["bash", "dpkg", "dpkg-deb", "gzip", "rpmbuild", "systemd-analyze"] {
        require(program);
    }
    let temp = tempfile::tempdir().unwrap();
    // Packing is quicker with few symbols and little compression.
    let stripped = temp.path().join("pontoon");
    run(Command::new("strip").args(["--keep-symbol=main", "-o"]).arg(&stripped).arg(binary()));
    fs::write(temp.path().join(".rpmmacros"), "%_binary_payload w.ufdio\n").unwrap();
    let build = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../packaging/build");
    let mut command = Command::new(build);
    command.arg("--program").arg(&stripped).arg(temp.path());
    command.env("DPKG_DEB_COMPRESSOR_TYPE", "none").env("GZIP", "-1").env("HOME", temp.path());
    // It prints the path of each package.
    let packages = run(&mut command);
    let [tarball, symbols, deb, rpm] = packages.lines().collect::<Vec<_>>()[..] else {
        panic!("{packages}")
    };
    assert_checksums(temp.path(), [tarball, symbols, deb, rpm]);

    let unpacked = temp.path().join("unpacked");
    fs::create_dir(&unpacked).unwrap();
    for archive in [tarball, symbols] {
        let mut tar = Command::new("tar");
        run(tar.args(["-xf", archive, "--strip-components=1", "-C"]).arg(&unpacked));
    }
    assert!(unpacked.join("LICENSE").exists());
    assert_notices(&unpacked);
    let has_symbols = |file: &Path| run(Command::new("nm").arg(file)).contains(" main\n");
    assert!(has_symbols(&unpacked.join("pontoon.debug")));
    assert!(!has_symbols(&unpacked.join("pontoon")));

    let root = temp.path().join("root");
    run(Command::new("dpkg-deb").args(["--raw-extract", deb]).arg(&root));
    verify_units(&root);
    assert!(!has_symbols(&root.join("usr/bin/pontoon")));
    assert_notices(&root.join("usr/share/doc/pontoon"));
    assert!(!root.join("etc").exists(), "the file with the options does not belong to the package");
    assert_dpkg_cycle(deb, &temp.path().join("system"));
    assert_rpm_cycle(rpm, &temp.path().join("other-system"));
}

/// Installs and removes the package with rpm, whose scripts run in a chroot at `root`.
fn assert_rpm_cycle(package: &str, root: &Path) {
    if !pontoon_test_support::is_root() {
        return;
    }
    let data = root.join("var/lib/pontoon");
    for dir in [&root.join("bin"), &data] {
        fs::create_dir_all(dir).unwrap();
    }
    fs::copy(require("busybox"), root.join("bin/sh")).unwrap();
    let rpm = |action: &str, package: &str| {
        run(Command::new("rpm").arg("--root").arg(root).args(["--nodeps", action, package]))
    };

    let output = rpm("--install", package);
    assert!(output.contains("pontoon install --join"), "{output}");
    verify_units(root);
    assert_notices(&root.join("usr/share/doc/pontoon"));

    rpm("--erase", "pontoon");
    assert!(!root.join("usr/bin/pontoon").exists() && data.exists());
}

/// Checks that `SHA256SUMS` in `dir` has the right checksums of exactly these packages.
fn assert_checksums(dir: &Path, packages: [&str; 4]) {
    let mut command = Command::new("sha256sum");
    command.args(["--check", "--strict", "SHA256SUMS"]).current_dir(dir).env("LC_ALL", "C");
    let verdict = |package: &str| format!("{}: OK\n", package.rsplit('/').next().unwrap());
    assert_eq!(run(&mut command), packages.map(verdict).concat());
}

/// Checks the notices in a directory of an unpacked package.
fn assert_notices(dir: &Path) {
    let notices = fs::read_to_string(dir.join("THIRD-PARTY-NOTICES")).unwrap();
    assert!(notices == NOTICES, "{} has other notices than the source tree", dir.display());
    let obligations = [
        "GNU LESSER GENERAL PUBLIC LICENSE",
        "Mozilla Public License Version 2.0",
        "the crate imbl ",
        "The Kubernetes Authors",
    ];
    for text in obligations {
        assert!(notices.contains(text), "the notices lack {text:?}");
    }
    // The package must not claim this machine's glibc for a binary that was built elsewhere.
    let build_info = fs::read_to_string(dir.join("BUILD-INFO")).unwrap();
    assert!(build_info.contains("glibc are not known"), "{build_info}");
}

/// Installs, removes and purges the package with dpkg below `root`. `srv/data` stands for the data
/// directory, which only purging deletes, and `srv/other` for a directory of another program, which
/// nothing deletes.
fn assert_dpkg_cycle(deb: &str, root: &Path) {
    // dpkg needs the first two directories and the file `status`.
    for dir in ["var/lib/dpkg/info", "var/lib/dpkg/updates", "etc/default", "srv/data", "srv/other"]
    {
        fs::create_dir_all(root.join(dir)).unwrap();
    }
    for file in ["var/lib/dpkg/status", "srv/data/lock", "srv/data/node.json", "srv/other/file"] {
        fs::write(root.join(file), "").unwrap();
    }
    let dpkg = |action: &str, package: &str| {
        let mut command = Command::new("dpkg");
        command.arg(format!("--root={}", root.display()));
        run(command.args(["--force-script-chrootless", "--force-not-root", action, package]))
    };
    // A new installation does not start the service, and prints the next steps.
    let output = dpkg("--install", deb);
    assert!(output.contains("pontoon install --join"), "{output}");
    // `pontoon install` would write this file.
    let settings = root.join("etc/default/pontoon");
    fs::write(&settings, "PONTOON_OPTIONS=\"--node-name=a\"\nPONTOON_DATA_DIR=\"/srv/data\"\n")
        .unwrap();
    dpkg("--remove", "pontoon");
    assert!(!root.join("usr/bin/pontoon").exists());
    assert!(settings.exists() && root.join("srv/data/node.json").exists());
    dpkg("--purge", "pontoon");
    assert!(!settings.exists() && !root.join("srv/data").exists());
    assert!(root.join("srv/other/file").exists());
}
