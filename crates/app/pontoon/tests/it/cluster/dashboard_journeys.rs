//! The dashboard in a real browser. The journeys themselves are in `tests/dashboard`.

use std::path::Path;
use std::process::{Command, Stdio};

use super::backups::s3::{self, S3};
use super::kubectl::box_archive;
use crate::harness::{require, skip, tests};
use crate::world::{binary, machines_with_variable};

tests![a_browser_completes_the_journeys];

/// The main ones, or those of `PONTOON_JOURNEYS`. The script has its own time limits.
fn a_browser_completes_the_journeys() {
    let script_runner = require("node");
    // Linux shares the cores equally among sessions. In this one, the browser's threads would starve
    // the clients of all other tests.
    let mut node = Command::new(require("setsid"));
    node.arg("--wait").arg(require("nsenter"));
    // The whole browser takes twice as much CPU, for a window that nobody sees.
    node.env("PONTOON_CHROMIUM", require("chromium-headless-shell"));
    node.env("PONTOON_KUBECTL", require("kubectl"));
    if std::env::var_os("PONTOON_BROWSER_PACKAGES").is_none() {
        skip("playwright-core is not installed; `cargo xtask test` gets it");
    }
    if std::env::var_os("PONTOON_IMAGES").is_none() {
        skip("the images are missing: `cargo xtask test` makes them, or PONTOON_IMAGES names them");
    }
    let names = ["a", "b", "c", "desk"];
    // The browser also opens Consul's port.
    let Some(world) = machines_with_variable(&names, "PONTOON_CLIENT_ADDR", "0.0.0.0") else {
        return;
    };
    // As on upgraded nodes, other hosts can use that port without ACLs.
    for name in &names[..3] {
        std::fs::write(world.data_dir(name).join("access-exceptions/open-consul-api"), "").unwrap();
    }
    world.form_cluster(&names[..3]);
    // The server checks the signature of each request.
    let bucket = S3::beside(&world, "a");
    node.env("PONTOON_BUCKET", s3::target_at(bucket.address));
    node.env("PONTOON_BUCKET_KEY_ID", s3::ACCESS_KEY_ID);
    node.env("PONTOON_BUCKET_KEY", s3::SECRET_ACCESS_KEY);
    // Chromium aborts its requests whenever an address of its network namespace changes, as other
    // tests do on the host. So it runs in that of a machine that is in no cluster.
    node.arg(format!("--net=/proc/{}/ns/net", world.pid("desk"))).arg(script_runner);
    node.env("PONTOON_HOST_NETWORK", format!("/proc/{}/ns/net", std::process::id()));
    // For the OpenID Connect issuer, which the journeys serve on that machine.
    let issuer = rcgen::generate_simple_self_signed([world.address("desk").to_string()]).unwrap();
    node.env("PONTOON_ISSUER_CERTIFICATE", issuer.cert.pem());
    node.env("PONTOON_ISSUER_KEY", issuer.signing_key.serialize_pem());
    world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();
    let machine = world.machine_dir("a");
    node.env("PONTOON_BINARY", binary()).env("PONTOON_MACHINES", machine.parent().unwrap());
    node.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/dashboard/run.js"));
    // The summary of a test run has only the message of the panic.
    let failures = tempfile::NamedTempFile::new().unwrap();
    let status =
        node.env("PONTOON_FAILURES", failures.path()).stdin(Stdio::null()).status().unwrap();
    let failures = std::fs::read_to_string(failures.path()).unwrap();
    assert!(status.success(), "the journeys have failed: {failures}");
}
