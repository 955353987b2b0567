//! Users from an OpenID Connect issuer. It is on the loopback of manager `a`, so the others cannot
//! reach it.

use std::process::Command;

use pontoon_model::settings::ANNOTATION_PREFIX;
use pontoon_oidc::FakeIssuer;
use serde_json::json;

use super::client::Tab;
use super::{PODS, SECRETS, SESSION};
use crate::harness::require;
use crate::world::{CommandOutput, World, in_network, run, wait_until};

/// `kubectl get` at `a`, with nothing but a token.
fn get(world: &World, token: &str, path: &str) -> CommandOutput {
    let mut kubectl = Command::new(require("kubectl"));
    kubectl.args(["--kubeconfig", "/dev/null", "--insecure-skip-tls-verify", "--token", token]);
    kubectl.args(["--server", &format!("https://{}:6443", world.address("a"))]);
    kubectl.args(["get", "--raw", path]);
    run(kubectl)
}

fn wait_for_refusal(world: &World, token: &str, path: &str, reason: &str) {
    wait_until(reason, || get(world, token, path).err.contains(reason).then_some(()));
}

fn change_settings(world: &World, args: &[&str]) -> String {
    wait_until("the settings are changed", || {
        let output = world.pontoon("a", &[&["settings"], args].concat());
        output.ok.then_some(output.out)
    })
}

pub(super) fn check(world: &World) {
    let (_runtime, issuer) = in_network(world.pid("a"), || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let issuer = runtime.block_on(FakeIssuer::start());
        (runtime, issuer)
    });
    let settings = issuer.annotations().into_iter();
    let settings =
        settings.map(|(name, value)| format!("{}={value}", &name[ANNOTATION_PREFIX.len()..]));
    let settings = Vec::from_iter(settings);
    let set = ["set"].into_iter().chain(settings.iter().map(String::as_str));
    let table = change_settings(world, &Vec::from_iter(set));
    assert!(table.contains("(1 certificate)") && !table.contains("BEGIN"), "{table}");
    wait_until("the issuer's group has a role", || {
        let binding = "create clusterrolebinding dev --clusterrole=view --group=oidc:dev";
        let output = world.kubectl("a", &Vec::from_iter(binding.split(' ')));
        (output.ok || output.err.contains("already exists")).then_some(())
    });

    let user = json!({"groups": ["dev", "system:masters"]});
    let token = issuer.token(&user);
    wait_until("the token lists pods", || get(world, &token, PODS).ok.then_some(()));
    wait_for_refusal(world, &token, SECRETS, r#"User "oidc:eve" cannot"#);
    wait_for_refusal(world, &issuer.token(&json!({"aud": "other"})), PODS, "must be logged in");

    issuer.edit("/user", |claims| *claims = user);
    let mut tab = Tab::at(world, "a");
    let callback = wait_until("a code begins a session", || {
        let departure = tab.send("POST", "/ui/oidc", &[]).json();
        let (code, state) = issuer.authorize(departure["url"].as_str()?);
        let callback = json!({"code": code, "state": state, "verifier": departure["verifier"]});
        (tab.begin_session(&callback).code == 200).then_some(callback)
    });
    let elsewhere = tab.moved_to(world, "b");
    wait_until("b knows the user", || {
        (elsewhere.get(SESSION).json()["user"] == "oidc:eve").then_some(())
    });
    for (path, code) in [(PODS, 200), (SECRETS, 403)] {
        wait_until("the session has the group's role", || {
            (elsewhere.get(path).code == code).then_some(())
        });
    }
    wait_until("a code works once", || {
        Tab::at(world, "a").begin_session(&callback).body.contains("invalid_grant").then_some(())
    });

    change_settings(world, &["unset", "oidc-issuer-url"]);
    wait_for_refusal(world, &token, PODS, "must be logged in");
    super::wait_until_signed_out(&elsewhere);
}
