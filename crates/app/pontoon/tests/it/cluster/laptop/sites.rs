//! The request at the end of `deploy` and `domain add`.

use serde_json::Value;

use super::Laptop;
use crate::world::text;

pub(super) fn a_deploy_warns_about_dns_and_a_closed_port(laptop: &Laptop) {
    laptop.close_ports(&[6443, 443]);
    let image = "--image pontoon.local/hello --port 8080";
    let line = format!("deploy {image} --name lost --host lost.test -o json");
    let deployed = laptop.pontoon(&line).expect_ok();
    let result: Value = serde_json::from_str(&deployed.out).unwrap();
    let check = &result["siteChecks"][0];
    assert_eq!(check["result"], "wrongDns", "{result}");
    let warning = text(&check["warning"]);
    assert!(warning.contains(&laptop.world.address("a").to_string()), "{warning}");
    assert!(warning.contains("Open ports 80 and 443") && deployed.err.contains(&warning));

    let added = laptop.pontoon("domain add --stack lost added.test -o json").expect_ok();
    let result: Value = serde_json::from_str(&added.out).unwrap();
    let urls = result["siteChecks"].as_array().unwrap().iter().map(|check| text(&check["url"]));
    assert_eq!(Vec::from_iter(urls), ["https://added.test"]);
    assert!(added.err.contains("added.test doesn't resolve"), "{}", added.err);

    laptop.pontoon("stack rm lost").expect_ok();
    laptop.close_port(6443);
}
