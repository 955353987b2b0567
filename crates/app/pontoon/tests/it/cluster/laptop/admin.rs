//! `node`, `user`, `acme`, `ui` and cluster administration from the laptop.

use std::process::Command;

use serde_json::{Value, json};

use super::Laptop;
use crate::cluster::kubectl::clients::Background;
use crate::harness::require;
use crate::world::{run, text, wait_until};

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

pub(super) fn only_administrators_administer_the_cluster(laptop: &Laptop) {
    laptop.close_port(6443);
    let people = [("reader", "view"), ("editor", "edit"), ("owner", "cluster-admin -n default")];
    for (person, role) in people {
        laptop.pontoon_as(person, &format!("login root@my-server --role {role}")).expect_ok();
    }

    for line in [
        "join-token worker",
        "join-token manager --rotate --dry-run",
        "kubeconfig",
        "cert ls",
        "cert revoke --all --dry-run",
        "ca status",
        "ca rotate --dry-run",
        "secrets-key status",
        "secrets-key disable",
        "acl disable",
        "audit --since 1m",
        "store verify",
        "store snapshot save ../cluster.snap",
    ] {
        for (person, _) in people {
            let error = laptop.pontoon_as(person, line).expect_error();
            assert!(error.contains("lacks the role cluster-admin"), "{person}, {line}: {error}");
        }
        laptop.pontoon(line).expect_ok();
    }
    let snapshot = laptop.path("cluster.snap");
    laptop
        .world
        .pontoon("a", &["store", "snapshot", "status", snapshot.to_str().unwrap()])
        .expect_ok();

    for (line, reason) in [("members", "cannot list nodes"), ("settings ls", "cannot get")] {
        let error = laptop.pontoon_as("owner", line).expect_error();
        assert!(error.contains(reason), "{line}: {error}");
        laptop.pontoon(line).expect_ok();
    }
    let error = laptop.pontoon("store verify --offline").expect_error();
    assert!(error.contains("only on a server"), "{error}");

    wait_until("the audit log has the download and the refusals", || {
        let log = laptop.pontoon("audit --verb get -o json").expect_ok().out;
        let events = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let downloads = events.filter(|event| event["requestURI"] == "/pontoon/v1/store/snapshot");
        let results = Vec::from_iter(downloads.map(|event| {
            format!("{} {}", text(&event["manager"]), event["responseStatus"]["code"])
        }));
        (results == ["a 403", "a 403", "a 403", "a 200"]).then_some(())
    });
}

pub(super) fn administration_keeps_the_callers_identity(laptop: &Laptop) {
    laptop.close_port(6443);
    let leaver = |line: &str| laptop.pontoon_as("leaver", line);
    leaver("login root@my-server --user leaver --role cluster-admin").expect_ok();
    let config = leaver("kubeconfig").expect_ok().out;
    assert!(config.contains("current-context: leaver@pontoon"), "not the built-in admin");

    let list: Value = serde_json::from_str(&leaver("cert ls -o json").expect_ok().out).unwrap();
    let own = list["certificates"].as_array().unwrap().iter().filter(|it| it["user"] == "leaver");
    let serials = Vec::from_iter(own.map(|certificate| text(&certificate["serial"])));
    assert_eq!(serials.len(), 2, "the login and the kubeconfig");

    let revoke = format!("cert revoke {}", serials.join(" "));
    let error = leaver(&revoke).expect_error();
    assert!(error.contains("you're using now") && error.contains("--yes"), "{error}");
    leaver(&format!("{revoke} --yes")).expect_ok();
    assert!(leaver("cert ls").expect_error().contains("revoked"));
    laptop.pontoon("user rm leaver").expect_ok();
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
