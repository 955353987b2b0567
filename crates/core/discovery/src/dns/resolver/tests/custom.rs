//! Tests of custom records and forwarded zones.

use std::time::Duration;

use super::*;
use crate::dns::DnsSettings;

/// Starts a server with the Service `many.default`, and an ExternalName Service `alias.default` for
/// `nas.home`. The node's upstream server answers 192.0.2.1.
async fn start_with(records: &str) -> DnsTestServer {
    let alias = json!({"metadata": {"name": "alias", "namespace": "default"},
        "spec": {"type": "ExternalName", "externalName": "nas.home"}});
    let many = json!({"metadata": {"name": "many", "namespace": "default"},
        "spec": {"clusterIP": "10.96.0.7"}});
    let mut zone = zone_of(&[alias, many], &[]);
    zone.set_proxies(vec![[10, 244, 1, 1].into()]);
    let upstream = Upstream::new(vec![name_server(ReplyForm::Complete).await]);
    let server = start(Arc::new(zone), upstream).await;
    configure(&server, records, "");
    server
}

fn configure(server: &DnsTestServer, records: &str, zones: &str) {
    let settings = DnsSettings { records: records.parse().unwrap(), zones: zones.parse().unwrap() };
    server.zone.send_modify(|zone| Arc::make_mut(zone).set_settings(settings));
}

/// The last record of the answer, or the response code if there is none.
async fn resolve(server: &DnsTestServer, name: &str) -> String {
    let reply = ask_udp(server.address, name).await;
    let code = || format!("{:?}", reply.metadata.response_code);
    reply.answers.last().map_or_else(code, |last| format!("{} {}", last.name, last.data))
}

#[tokio::test]
async fn records_lead_to_addresses_services_the_proxy_and_other_names() {
    let records = "nas.home=192.0.2.5, v6.home=2001:db8::5, *.example.com=@proxy, \
        *.apps.test=*.default.svc, cdn.test=example.org, db.test=db.other";
    let server = start_with(records).await;
    for (name, expected) in [
        ("nas.home.", "nas.home. 192.0.2.5"),
        ("v6.home.", "NoError"),
        ("www.example.com.", "www.example.com. 10.244.1.1"),
        ("example.com.", "example.com. 192.0.2.1"),
        ("many.apps.test.", "many.apps.test. 10.96.0.7"),
        ("alias.apps.test.", "alias.apps.test. 192.0.2.5"),
        ("none.apps.test.", "NXDomain"),
        ("cdn.test.", "cdn.test. 192.0.2.1"),
        ("db.test.", "db.test. 192.0.2.9"),
        ("alias.default.svc.", "nas.home. 192.0.2.5"),
    ] {
        assert_eq!(resolve(&server, name).await, expected);
    }
    configure(&server, "nas.home=alias.default.svc", "");
    assert_eq!(resolve(&server, "nas.home.").await, "ServFail", "a loop through a Service");
}

#[tokio::test]
async fn zones_go_to_their_own_servers_unless_the_client_has_some() {
    let server = start_with("").await;
    let corp = name_server_with(A::new(192, 0, 2, 7), ReplyForm::Complete).await;
    let long = name_server_with(A::new(192, 0, 2, 8), ReplyForm::Truncated).await;
    let zones = format!("corp={corp}, other={corp}, long.corp={long}");
    configure(&server, "wiki.test=wiki.corp", &zones);
    assert_eq!(resolve(&server, "a.b.corp.").await, "a.b.corp. 192.0.2.7");
    assert_eq!(resolve(&server, "wiki.test.").await, "wiki.test. 192.0.2.7");
    assert_eq!(resolve(&server, "db.other.").await, "db.other. 192.0.2.7");
    assert_eq!(resolve(&server, "example.org.").await, "example.org. 192.0.2.1");
    assert!(ask_udp(server.address, "long.corp.").await.metadata.truncation);
    assert_eq!(ask_tcp(server.address, "long.corp.").await.answers.len(), 1);

    let own = name_server_with(A::new(192, 0, 2, 3), ReplyForm::Complete).await;
    let client = DnsClient { upstream: Some(Upstream::new(vec![own])), ..DnsClient::default() };
    server.networks.send_modify(|zones| zones.set_client(Ipv4Addr::LOCALHOST, Some(client)));
    assert_eq!(resolve(&server, "a.corp.").await, "a.corp. 192.0.2.3");
    assert_eq!(resolve(&server, "wiki.test.").await, "wiki.test. 192.0.2.3");
}

#[tokio::test]
async fn a_query_that_comes_back_is_not_forwarded_again() {
    let server = start_with("").await;
    let zone_server = UdpSocket::bind(loopback()).await.unwrap();
    configure(&server, "", &format!("corp={}", zone_server.local_addr().unwrap()));

    let looping = async {
        let mut buffer = [0; 512];
        zone_server.recv(&mut buffer).await.unwrap();
        resolve(&server, "A.corp.").await
    };
    let (first, second) = tokio::join!(resolve(&server, "a.corp."), looping);
    assert_eq!([first, second], ["ServFail", "ServFail"]);
    let mut buffer = [0; 512];
    let again = tokio::time::timeout(Duration::ZERO, zone_server.recv(&mut buffer)).await;
    assert!(again.is_err(), "the query was sent twice");
}
