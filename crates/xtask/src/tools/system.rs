//! The ordinary system programs that tests use. Only these are installed on the machine itself.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::command::{self, CommandExt};

/// Debian's packages, each with a program or file that shows that it is installed.
const PACKAGES: [(&str, &str); 11] = [
    ("bind9-dnsutils", "dig"),
    ("curl", "curl"),
    ("e2fsprogs", "e2fsck"),
    ("iproute2", "ip"),
    ("iptables", "iptables"),
    ("nftables", "nft"),
    ("openssh-client", "ssh"),
    ("procps", "pgrep"),
    ("systemd", "systemd-analyze"),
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
    let plan = apt_install(&missing).arg("--simulate").read()?;
    eprintln!("installing system packages: {}", planned_packages(&plan).join(", "));
    apt_install(&missing).read()?;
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

/// The packages in the output of `apt-get --simulate`, which includes the dependencies.
fn planned_packages(plan: &str) -> Vec<String> {
    let changes = plan.lines().filter_map(|line| line.strip_prefix("Inst ")?.split_once(' '));
    // The version of an installed package follows its name in brackets.
    let describe = |(name, versions): (&str, &str)| {
        if versions.starts_with('[') { format!("{name} (upgrade)") } else { name.to_owned() }
    };
    changes.map(describe).collect()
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
        assert_eq!(planned_packages(plan), ["libsystemd0 (upgrade)", "systemd"]);
    }
}
