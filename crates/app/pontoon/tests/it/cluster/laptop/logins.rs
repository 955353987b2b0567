//! The rights of logins, and their end.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use super::{Laptop, split_words};
use crate::world::{text, wait_until};

fn on_manager(laptop: &Laptop, line: &str) -> Value {
    laptop.world.json("a", &split_words(line))
}

#[track_caller]
fn assert_refused(laptop: &Laptop, person: &str, line: &str, reason: &str) {
    let error = laptop.pontoon_as(person, line).expect_error();
    assert!(error.contains(reason), "{error}");
}

fn wait_for_revocation(laptop: &Laptop, person: &str) {
    wait_until("the login has ended", || {
        laptop.pontoon_as(person, "ps").err.contains("was revoked").then_some(())
    });
}

pub(super) fn a_second_login_adds_no_role(laptop: &Laptop) {
    let log_in = |options: &str| {
        laptop.pontoon_as("bob", &format!("login root@my-server {options}")).expect_ok().err
    };
    for (options, roles) in [
        ("--role view", ": view\n"),
        ("--name my-server", ": view\n"),
        ("--user guest", "guest has no role"),
    ] {
        let notes = log_in(options);
        assert!(notes.contains(roles), "{notes}");
    }
    let file = fs::metadata(laptop.path("bob/.config/pontoon/kubeconfig")).unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);

    assert_refused(laptop, "bob", "ps", "\"guest\" cannot");
    assert_refused(laptop, "bob", "ps", "cluster: guest@my-server");
    laptop.pontoon_as("bob", "context rm guest@my-server --dry-run").expect_ok();
    laptop.pontoon_as("bob", "context rm guest@my-server").expect_ok();
    laptop.pontoon_as("bob", "context use my-server").expect_ok();
    laptop.pontoon_as("bob", "ps").expect_ok();
}

pub(super) fn an_invitation_works_through_the_dashboard(laptop: &Laptop) {
    on_manager(laptop, "user add eve --role pontoon:deployer --namespace default");
    let login = format!("login {}", text(&on_manager(laptop, "ui --user eve")["url"]));
    let of_other_cluster = format!("{}00000000", &login[..login.len() - 8]);
    assert_refused(laptop, "eve", &of_other_cluster, "doesn't match the CA");
    laptop.pontoon_as("eve", &login).expect_ok();
    assert_refused(laptop, "eve", &login, "used already");

    let deployed = laptop.pontoon_as("eve", "deploy").expect_ok();
    assert!(deployed.err.contains(":6444)"), "{deployed:?}");
    let page = laptop.pontoon_as("eve", "exec --new web -- cat /www/index.html").expect_ok();
    assert_eq!(page.out, "hello");

    on_manager(laptop, "user rm eve");
    wait_for_revocation(laptop, "eve");
}

pub(super) fn the_certificate_of_an_invitation_has_its_rights_and_ends_with_it(laptop: &Laptop) {
    let link = text(&on_manager(laptop, "ui --read-only --for 1h")["url"]);
    let login = laptop.pontoon_as("joe", &format!("login {link} -n team -o json")).expect_ok();
    let login: Value = serde_json::from_str(&login.out).unwrap();
    assert_eq!(login["namespace"], "team");
    let users = on_manager(laptop, "user ls");
    let mut users = users["users"].as_array().unwrap().iter();
    let viewer = users.find(|user| user["name"] == "pontoon:viewer").unwrap();
    assert!(text(&viewer["expires"]) <= text(&login["expires"]), "{viewer} {login}");

    // The laptop moves to a network from which only the API's port is open.
    laptop.close_port(6444);
    laptop.pontoon_as("joe", "ps -n default").expect_ok();
    assert_refused(laptop, "joe", "deploy --image box:1 --name own -n default", "pontoon:viewer");

    on_manager(laptop, "ui --sign-out-all");
    wait_for_revocation(laptop, "joe");
    laptop.close_port(6443);
    laptop.pontoon("ps").expect_ok();
}
