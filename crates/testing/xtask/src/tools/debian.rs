//! Programs from Debian's packages, which are unpacked below the target directory. Installing them
//! would start their servers. The release is fixed, and with it their upstream versions.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::{conda, link, wrap};
use crate::command::{self, CommandExt, quote};
use crate::workspace::Workspace;

const UNPACK_SCRIPT: &str = "crates/app/pontoon/tests/clients/unpack-debian";
const POSTGRES_18: conda::Package = conda::Package { name: "postgresql", version: "18.6" };
const DEBIAN12_PACKAGES: [&str; 30] = [
    "busybox-static",
    "docker-registry",
    "etcd-client",
    "etcd-server",
    // For promtool.
    "prometheus",
    // protoc, its libraries, and the well-known types.
    "protobuf-compiler",
    "libprotobuf32",
    "libprotoc32",
    "libprotobuf-dev",
    // sshd, and those of its libraries that a system may lack or have in another version.
    "openssh-server",
    "libssl3",
    "libwrap0",
    // The peer of the proxy, which also needs libssl3.
    "nginx",
    "libpcre2-8-0",
    // An ACME server, and a DNS server with those of its libraries that a system may lack.
    "pebble",
    "knot",
    "libbpf1",
    "libdnssec9",
    "libelf1",
    "libknot13",
    "liblmdb0",
    "liburcu8",
    "libxdp1",
    "libzscanner4",
    // Foreign peers of the tunnel.
    "wireguard-go",
    "wireguard-tools",
    // Receivers of notifications: Alertmanager, and a mail server with its libraries.
    "prometheus-alertmanager",
    "python3-aiosmtpd",
    "python3-attr",
    "python3-public",
];
/// The programs that need no library but glibc.
const PLAIN_PROGRAMS: [&str; 9] = [
    "bin/busybox",
    "usr/bin/docker-registry",
    "usr/bin/etcd",
    "usr/bin/etcdctl",
    "usr/bin/pebble",
    "usr/bin/pebble-challtestsrv",
    "usr/bin/promtool",
    "usr/bin/wg",
    "usr/bin/wireguard-go",
];
const PROGRAMS_WITH_LIBRARIES: [&str; 4] =
    ["usr/bin/protoc", "usr/sbin/knotd", "usr/sbin/nginx", "usr/sbin/sshd"];

/// Gets Consul 1.8.7, and the last Docker engine that can keep its networks in Consul.
pub(super) fn unpack_debian11(workspace: &Workspace, bin: &Path) -> Result<()> {
    let dir = workspace.tools("debian11");
    announce("Debian 11", &dir)?;
    workspace
        .command(workspace.root.join("crates/api/consul/clients/debian11"))
        .arg(&dir)
        .read()?;
    link(&dir.join("root/usr/bin/consul"), bin)
}

pub(super) fn unpack_debian12(workspace: &Workspace, bin: &Path) -> Result<()> {
    let dir = workspace.tools("debian12");
    announce("Debian 12", &dir)?;
    let script = workspace.root.join(UNPACK_SCRIPT);
    workspace.command(script).arg("bookworm").arg(&dir).args(DEBIAN12_PACKAGES).read()?;
    let root = dir.join("root");
    for program in PLAIN_PROGRAMS {
        link(&root.join(program), bin)?;
    }
    let libraries = quote(root.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH)));
    for program in PROGRAMS_WITH_LIBRARIES.map(|program| root.join(program)) {
        let script = format!("LD_LIBRARY_PATH={libraries} exec {} \"$@\"", quote(&program));
        wrap(&program, bin, &script)?;
    }

    // It reads its templates at a fixed path, so it gets its own /usr/share.
    let alertmanager = root.join("usr/bin/prometheus-alertmanager");
    let script = format!(
        r#"exec unshare --mount sh -c 'mount --bind "$0" /usr/share && exec "$@"' {} {} "$@""#,
        quote(root.join("usr/share")),
        quote(&alertmanager)
    );
    wrap(&alertmanager, bin, &script)?;

    // Python also looks for modules, such as the server's handler, in the current directory.
    let modules = root.join("usr/lib/python3/dist-packages");
    let script = format!("PYTHONPATH={} exec python3 -B -m aiosmtpd \"$@\"", quote(&modules));
    wrap(&modules.join("aiosmtpd"), bin, &script)
}

/// Returns the path of libFuzzer's static library.
pub(crate) fn unpack_libfuzzer(workspace: &Workspace) -> Result<PathBuf> {
    let dir = workspace.tools("libfuzzer");
    announce("Debian 12", &dir)?;
    let script = workspace.root.join(UNPACK_SCRIPT);
    workspace.command(script).arg("bookworm").arg(&dir).arg("libclang-rt-19-dev").read()?;

    let library = format!("libclang_rt.fuzzer_no_main-{}.a", std::env::consts::ARCH);
    Ok(dir.join("root/usr/lib/llvm-19/lib/clang/19/lib/linux").join(library))
}

/// Makes images of real servers, such as nginx and PostgreSQL.
pub(super) fn make_images(workspace: &Workspace) -> Result<()> {
    // Without micromamba, only the tests of major upgrades are skipped.
    let programs = command::is_installed("micromamba").then(|| POSTGRES_18.install(workspace));
    let programs = programs.transpose()?;
    let postgres18 = programs.as_deref().and_then(Path::parent);

    let dir = workspace.tools("images");
    announce("Debian 13", &dir.join("debian13"))?;
    workspace
        .command(workspace.root.join("crates/app/pontoon/tests/images/make"))
        .arg(dir)
        .args(postgres18)
        .read()?;
    Ok(())
}

/// Says that a download begins, or fails if it cannot.
fn announce(release: &str, dir: &Path) -> Result<()> {
    if !dir.join("complete").exists() {
        ensure!(
            command::is_installed("apt-get"),
            "needs apt to download packages of {release}; install these programs yourself"
        );
        eprintln!("unpacking packages of {release} in {}", dir.display());
    }
    Ok(())
}
