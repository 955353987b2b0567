//! Gets the clients and peers that the tests use. The product needs none of them.

pub(crate) mod conda;
mod debian;
pub(crate) mod npm;
mod pip;
mod system;

use std::ffi::OsString;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context, Result};

pub(crate) use self::debian::unpack_libfuzzer;
use crate::command::{self, CommandExt, quote};
use crate::report::Report;
use crate::workspace::Workspace;

const KUBECTL: conda::Package = conda::Package { name: "kubernetes-client", version: "1.32.3" };

/// Programs from conda-forge, which Debian lacks or has in too old a version.
const CONDA_PROGRAMS: [(&str, conda::Package); 13] = [
    ("crane", conda::Package { name: "crane", version: "0.21.6" }),
    ("docker", conda::Package { name: "docker-cli", version: "28.3.1" }),
    ("docker-buildx", conda::Package { name: "docker-buildx", version: "0.34.1" }),
    ("docker-compose", conda::Package { name: "docker-compose", version: "5.5.1" }),
    ("helm", conda::Package { name: "kubernetes-helm", version: "4.2.0" }),
    // The newest that conda-forge has.
    ("kube-apiserver", conda::Package { name: "kubernetes-server", version: "1.34.3" }),
    ("kubectl", KUBECTL),
    ("ntfy", conda::Package { name: "ntfy", version: "2.21.0" }),
    // Debian's cannot discover the targets of Kubernetes, and this one has no promtool.
    ("prometheus", conda::Package { name: "prometheus", version: "2.34.0" }),
    ("restic", conda::Package { name: "restic", version: "0.18.1" }),
    ("skopeo", conda::Package { name: "skopeo", version: "1.22.0" }),
    ("traefik", conda::Package { name: "traefik", version: "3.7.1" }),
    // A server for S3.
    ("weed", conda::Package { name: "seaweedfs", version: "4.18" }),
];

/// Variables by which the tests find a program, and its path in the tools' directory. The tests
/// look for Docker 20.10 beside Consul, so that path is not the link.
const VARIABLES: [(&str, &str); 5] = [
    ("PONTOON_BROWSER_PACKAGES", "browser/node_modules"),
    ("PONTOON_CONSUL", "debian11/root/usr/bin/consul"),
    ("PONTOON_HELM", "bin/helm"),
    ("PONTOON_IMAGES", "images/archives"),
    ("PONTOON_TRAEFIK", "bin/traefik"),
];

/// The environment in which the tests find their programs.
pub(crate) struct Tools {
    /// The directory with all of them, which goes first in PATH.
    bin: PathBuf,
    variables: Vec<(&'static str, OsString)>,
}

/// Gets what is missing. What cannot be had is reported as skipped: the tests can do without it.
pub(crate) fn set_up(workspace: &Workspace, report: &Report) -> Result<Tools> {
    let bin = workspace.tools("bin");
    // A program that only another checkout gets must not be found.
    if bin.exists() {
        fs::remove_dir_all(&bin).with_context(|| format!("cannot remove {}", bin.display()))?;
    }
    fs::create_dir_all(&bin).with_context(|| format!("cannot create {}", bin.display()))?;

    let attempt = |what: &str, result: Result<()>| {
        if let Err(error) = result {
            eprintln!("leaving out {what}: {error:#}");
            report.skip(format!("{what}: {error:#}"));
        }
    };
    attempt("system packages", system::install_missing());
    attempt("Consul and Docker 20.10", debian::unpack_debian11(workspace, &bin));
    attempt(
        "aiosmtpd, Alertmanager, busybox, docker-registry, etcd, knot, nginx, pebble, promtool, \
         protoc, sshd",
        debian::unpack_debian12(workspace, &bin),
    );
    attempt("the images of the examples", debian::make_images(workspace));
    for (program, package) in CONDA_PROGRAMS {
        let installed = package.install(workspace);
        attempt(program, installed.and_then(|dir| link(&dir.join(program), &bin)));
    }
    attempt("llvm-profdata", install_llvm_tools());
    attempt("Node.js, playwright-core and axe-core", install_browser_driver(workspace, &bin));
    attempt("kopf", pip::install(workspace).and_then(|dir| link(&dir.join("kopf"), &bin)));
    attempt("the client libraries", build_client_libraries(workspace, &bin));
    // A variable that the user has set is kept.
    let variables = VARIABLES.into_iter().filter_map(|(name, path)| {
        let ours = Some(workspace.tools(path)).filter(|path| path.exists());
        Some((name, env::var_os(name).or(ours.map(OsString::from))?))
    });
    Ok(Tools { bin, variables: variables.collect() })
}

/// Profiles need the tools of rustc's own LLVM version. rustup does nothing if it has them.
fn install_llvm_tools() -> Result<()> {
    command::new("rustup").args(["--quiet", "component", "add", "llvm-tools"]).read().map(drop)
}

/// Gets what the lab's scenarios need: kubectl, pebble, and the images of nginx and PostgreSQL.
pub(crate) fn set_up_lab(workspace: &Workspace) -> Result<()> {
    let bin = workspace.tools("bin");
    fs::create_dir_all(&bin).with_context(|| format!("cannot create {}", bin.display()))?;

    system::install_missing()?;
    link(&KUBECTL.install(workspace)?.join("kubectl"), &bin)?;
    debian::unpack_debian12(workspace, &bin)?;
    debian::make_images(workspace)
}

fn install_browser_driver(workspace: &Workspace, bin: &Path) -> Result<()> {
    let node = npm::NODE.install(workspace)?;
    npm::BROWSER.install(workspace, &node)?;
    link(&node.join("node"), bin)
}

/// Builds the packages that use published client libraries; the tests have no network to download
/// those. The cluster tests run one of them, an operator.
fn build_client_libraries(workspace: &Workspace, bin: &Path) -> Result<()> {
    let mut build =
        workspace.command(workspace.root.join("crates/app/pontoon/tests/clients/build"));
    // One library needs protoc.
    put_first_in_path(&mut build, bin)?;
    let operator = build.args(["libraries", "gadget-operator"]).stderr(Stdio::inherit()).read()?;
    link(Path::new(operator.trim_end()), bin)
}

impl Tools {
    /// Whether the tests will find a program.
    pub(crate) fn has(&self, program: &str) -> bool {
        self.bin.join(program).exists() || command::is_installed(program)
    }

    /// Gives a command the environment.
    pub(crate) fn add_to(&self, command: &mut Command) -> Result<()> {
        put_first_in_path(command, &self.bin)?;
        command.envs(self.variables.iter().cloned());
        Ok(())
    }

    /// The environment, as commands for a shell.
    pub(crate) fn shell_exports(&self) -> String {
        let mut lines = format!("export PATH={}:\"$PATH\"\n", quote(&self.bin));
        for (name, value) in &self.variables {
            lines += &format!("export {name}={}\n", quote(value));
        }
        lines
    }
}

pub(crate) fn put_first_in_path(command: &mut Command, dir: &Path) -> Result<()> {
    let path = env::join_paths([dir.to_owned()].into_iter().chain(command::search_path()))
        .with_context(|| format!("cannot put {} in PATH; set PONTOON_BUILD_DIR", dir.display()))?;
    command.env("PATH", path);
    Ok(())
}

/// Links a program into `bin`.
fn link(program: &Path, bin: &Path) -> Result<()> {
    add_entry(program, bin, |entry| symlink(program, entry))
}

/// Writes a shell script that stands for a program into `bin`.
fn wrap(program: &Path, bin: &Path, script: &str) -> Result<()> {
    add_entry(program, bin, |entry| {
        fs::write(entry, format!("#!/bin/sh\n{script}\n"))?;
        fs::set_permissions(entry, fs::Permissions::from_mode(0o755))
    })
}

/// Adds the entry of a program to `bin`, or replaces it.
fn add_entry(
    program: &Path,
    bin: &Path,
    create: impl FnOnce(&Path) -> std::io::Result<()>,
) -> Result<()> {
    let name = program.file_name().filter(|_| program.exists()).with_context(|| {
        format!("{} is missing; remove the directory of its package", program.display())
    })?;
    let (entry, new) = (bin.join(name), bin.join(format!(".new-{}", std::process::id())));
    create(&new)
        .and_then(|()| fs::rename(&new, &entry))
        .with_context(|| format!("cannot write {}", entry.display()))
}
