//! The ordinary system programs that tests use. Only these are installed on the machine itself.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::command::{self, CommandExt};

/// Debian's packages, each with a program or file that shows that it is installed.
const PACKAGES: [(&str, &str); 17] = [
    ("bind9-dnsutils", "dig"),
    ("chromium-headless-shell", "chromium-headless-shell"),
    ("curl", "curl"),
    ("e2fsprogs", "e2fsck"),
    ("git", "git"),
    ("git-lfs", "git-lfs"),
    ("iproute2", "ip"),
    ("iptables", "iptables"),
    ("nftables", "nft"),
    ("openssh-client", "ssh"),
    ("openssl", "openssl"),
    ("procps", "pgrep"),
    ("rpm", "rpmbuild"),
    ("systemd", "systemd-analyze"),
    ("tcpdump", "tcpdump"),
    ("tzdata", "/usr/share/zoneinfo/Europe/Berlin"),
    ("xz-utils", "xz"),
];

pub(super) fn install_missing() -> Result<()> {
    let missing = PACKAGES.iter().filter(|(_, file)| !command::is_installed(file));
    let missing: Vec<&str> = missing.map(|(package, _)| *package).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let names = missing.join(" ");
    ensure!(command::is_installed("apt-get"), "install what Debian calls {names}");
    ensure!(command::is_root(), "as root, run: apt-get install --no-install-recommends {names}");
    // One broken source among several need not prevent the installation.
    if let Err(error) = apt_get().arg("update").read() {
        eprintln!("going on with the old package lists: {error:#}");
    }
    // A package that needs a newer version of an installed one is left to the machine's owner.
    let (mut installable, mut upgrading) = (Vec::new(), Vec::new());
    for package in missing {
        let is_new = plan(&[package])?.iter().all(|planned| !planned.is_upgrade);
        if is_new { installable.push(package) } else { upgrading.push(package) }
    }
    if !installable.is_empty() {
        let names: Vec<String> =
            plan(&installable)?.into_iter().map(|planned| planned.name).collect();
        eprintln!("installing system packages: {}", names.join(", "));
        apt_install(&installable).read()?;
    }
    ensure!(
        upgrading.is_empty(),
        "this would upgrade installed packages; if you agree, run: apt-get install --no-install-recommends {}",
        upgrading.join(" ")
    );
    Ok(())
}

fn apt_get() -> Command {
    let mut apt = command::new("apt-get");
    apt.args(["--quiet", "-o", "DPkg::Lock::Timeout=120"]).env("DEBIAN_FRONTEND", "noninteractive");
    // None of the packages has a server, but e2fsprogs would start a timer, and needrestart would
    // restart other services.
    apt.env("SYSTEMD_OFFLINE", "1").env("NEEDRESTART_SUSPEND", "1");
    apt
}

fn apt_install(packages: &[&str]) -> Command {
    let mut apt = apt_get();
    apt.args(["install", "--yes", "--no-install-recommends", "--no-upgrade", "--no-remove"]);
    apt.args(packages);
    apt
}

/// A package that apt would install.
#[derive(Debug, PartialEq)]
struct Planned {
    name: String,
    is_upgrade: bool,
}

/// What apt would install for these packages, with their dependencies.
fn plan(packages: &[&str]) -> Result<Vec<Planned>> {
    Ok(parse_plan(&apt_install(packages).arg("--simulate").read()?))
}

fn parse_plan(output: &str) -> Vec<Planned> {
    let changes = output.lines().filter_map(|line| line.strip_prefix("Inst ")?.split_once(' '));
    // The version of an installed package follows its name in brackets.
    let planned = |(name, versions): (&str, &str)| Planned {
        name: name.to_owned(),
        is_upgrade: versions.starts_with('['),
    };
    changes.map(planned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_names_dependencies_and_upgrades() {
        let plan = "Reading package lists...\n\
                    Inst libsystemd0 [252.1] (252.2 Debian:12 [amd64])\n\
                    Inst systemd (252.2 Debian:12 [amd64])\n\
                    Conf systemd (252.2 Debian:12 [amd64])\n";
        let planned = |name: &str, is_upgrade| Planned { name: name.to_owned(), is_upgrade };
        assert_eq!(parse_plan(plan), [planned("libsystemd0", true), planned("systemd", false)]);
    }
}
