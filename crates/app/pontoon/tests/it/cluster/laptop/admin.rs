//! `node`, `user`, `acme` and `ui` from the laptop.

use std::process::Command;

use serde_json::{Value, json};

use super::Laptop;
use crate::cluster::kubectl::clients::Background;
use crate::harness::require;
use crate::world::{run, text};

pub(super) fn server_commands_follow_the_roles(laptop: &Laptop) {
    laptop.close_port(6443);
    let lead = |line: &str| laptop.pontoon_as("lead", line);
    lead("login root@my-server --role admin --namespace default").expect_ok();

    assert!(laptop.pontoon("node ls").expect_ok().out.contains("Leader"));
    assert!(laptop.pontoon("acme status").expect_ok().out.contains("certificates are off"));
    laptop.pontoon("node activate a").expect_ok();
    laptop.pontoon("user add temp --role view").expect_ok();
    for (line, reason) in [
        ("node ls", "cannot list nodes"),
        ("node df", "cannot list nodes"),
        ("node demote a", "cluster-admin"),
        ("node rm a --force", "cluster-admin"),
        ("user add boss --role cluster-admin", "cluster-admin"),
        ("user rm temp", "cluster-admin"),
        ("ui", "cluster-admin"),
        ("ui --sign-out-all", "cluster-admin"),
        ("acme disable", "cannot get"),
    ] {
        let error = lead(line).expect_error();
        assert!(error.contains(reason), "{line}: {error}");
    }
    laptop.pontoon("user rm temp").expect_ok();
}

pub(super) fn the_dashboard_is_forwarded_if_its_port_is_closed(laptop: &Laptop) {
    laptop.close_port(6443);
    let link = laptop.pontoon("ui").expect_ok().out;
    assert!(link.starts_with(&format!("https://{}:6444/", laptop.world.address("a"))), "{link}");

    laptop.close_ports(&[6443, 6444]);
    let captured = laptop.pontoon("ui").expect_ok();
    assert!(captured.err.contains("add --tunnel"), "{captured:?}");
    let mut tunnel = Background::start(laptop.command(super::OWNER, "ui --tunnel"));
    let link = tunnel.next_line();
    let (origin, secret) = link.trim().split_once("/ui/#once=").unwrap();
    assert!(origin.starts_with("https://127.0.0.1:"), "{link}");

    let mut sign_in = Command::new(require("curl"));
    sign_in.args(["-sSfk", "--noproxy", "*", "--max-time", "60", "--data"]);
    sign_in.arg(json!({"once": secret}).to_string()).arg(format!("{origin}/ui/session"));
    let session: Value = serde_json::from_str(&run(sign_in).expect_ok().out).unwrap();
    assert!(text(&session["user"]).starts_with("ann@"), "not the built-in admin: {session}");

    let invitation = laptop.pontoon("ui --user guest").expect_ok();
    assert!(invitation.err.contains("Open port 6444"), "{invitation:?}");
    laptop.close_port(6443);
}
