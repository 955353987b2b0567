//! DNS-01 at a stand-in for Cloudflare, and the wildcards of previews.

use serde_json::{Value, json};

use super::servers::{CLOUDFLARE_PORT, curl};
use super::{IMAGE, Sites};
use crate::world::wait_until;

pub(super) fn previews_share_a_wildcard_through_cloudflare(sites: &Sites) {
    let (world, servers) = (&sites.world, &sites.servers);
    let server = format!("https://{}:{CLOUDFLARE_PORT}", servers.address);
    let enable = |token: &str| {
        let (file, api) = (servers.write("token", token), format!("{server}/client/v4"));
        let dns = ["--cloudflare-token-file", &file, "--cloudflare-api", &api, "--dns-wait=0"];
        sites.enable(
            &sites.gate.url(),
            &[&dns[..], &["--accept-terms", "--order-limit=300"]].concat(),
        )
    };
    let refusal = enable("wrong-token").expect_error();
    assert!(refusal.contains("Invalid access token"), "{refusal}");
    enable("right-token\n").expect_ok();
    wait_until("the controllers know of DNS-01", || {
        let system = world.api_get("a", "/api/v1/namespaces/kube-system")?;
        system["metadata"]["annotations"].get("pontoon.io/acme-wildcards").cloned()
    });

    // The first host gets a new wildcard, and the second has one. That of the last host fails, and
    // only that host has an address for HTTP-01.
    sites.create_ingress("given", "*.given.try.example.com", Some("given"));
    let hosts = ["one.try.example.com", "one.given.try.example.com", "one.bad.example.com"];
    servers.set_address(hosts[2], world.address("a"));
    let routes = format!("--label=pontoon.io/ingress={}:8080", hosts.join(":8080,"));
    let create = ["service", "create", "--detach", "--name=branch", "--hostname=branch", &routes];
    let create = [&create[..], &["--label=pontoon.io/preview-of=shop", IMAGE]].concat();
    world.docker("a", &create).expect_ok();
    hosts.iter().for_each(|host| sites.wait_for_site(host, &["a"], "root.pem", "branch"));

    let status = world.json("a", &["acme", "status"]);
    assert!(status["previewBudget"]["used"].as_u64() >= Some(1), "{status}");
    assert!(!status.to_string().contains("right-token"));
    wait_until("only the record of somebody else is left", || {
        let list = curl(&["--cacert", &servers.path("server.pem"), &format!("{server}/records")]);
        let list: Value = serde_json::from_str(&list.ok()?).ok()?;
        (list["result"] == json!(["\"other\""])).then_some(())
    });
}
