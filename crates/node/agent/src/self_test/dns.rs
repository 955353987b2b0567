//! The DNS queries of the self-test.

use pontoon_admin_types::cluster::self_test::Check;
use pontoon_agent_network::{NetworkConfig, resolv_conf};
use pontoon_discovery::dns::{DnsTransport, Upstream};

/// A reserved name, so that the query reveals nothing about the node.
const OUTSIDE_NAME: &str = "example.com";
/// A query's header: its ID, the flag "recursion desired", and one question.
const HEADER: [u8; 12] = [0x70, 0x6e, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
/// The end of a question: the root label, the type A and the class IN.
const ADDRESS_QUESTION: [u8; 5] = [0, 0, 1, 0, 1];
const IS_RESPONSE: u8 = 0x80;
const NO_ERROR: u8 = 0;
const NO_SUCH_NAME: u8 = 3;

/// A query for the IPv4 address of a name.
pub(super) fn query(name: &str) -> Vec<u8> {
    let mut packet = HEADER.to_vec();
    for label in name.split('.').filter(|label| !label.is_empty()) {
        packet.push(u8::try_from(label.len()).unwrap_or(u8::MAX));
        packet.extend(label.as_bytes());
    }
    packet.extend(ADDRESS_QUESTION);
    packet
}

/// The response code; `None` if the packet isn't a response to [`query`].
pub(super) fn response_code(packet: &[u8]) -> Option<u8> {
    let [high, low, flags, code] = *packet.first_chunk()?;
    ([high, low] == HEADER[..2] && flags & IS_RESPONSE != 0).then_some(code & 0xf)
}

/// Looks up a public name in the way that the node's DNS server does it for pods.
pub(crate) async fn check_outside(config: &NetworkConfig) -> Check {
    check_servers(&Upstream::from_resolv_conf(&resolv_conf::read(config), &[])).await
}

async fn check_servers(servers: &Upstream) -> Check {
    let cause = match servers.forward(&query(OUTSIDE_NAME), DnsTransport::Udp).await {
        Ok(reply) => match response_code(&reply) {
            // A private network's server may know no public names, and still works.
            Some(NO_ERROR | NO_SUCH_NAME) => {
                return Check::ok(format!("{servers} answered a query for {OUTSIDE_NAME}"));
            }
            _ => format!("{servers} cannot resolve {OUTSIDE_NAME}"),
        },
        Err(error) => error.to_string(),
    };
    Check::failed(format!(
        "pods and builds cannot look up names outside the cluster: {cause}; check the server's \
         internet connection and /etc/resolv.conf"
    ))
}

#[cfg(test)]
mod tests {
    use pontoon_admin_types::cluster::self_test::CheckResult;
    use tokio::net::UdpSocket;

    use super::*;

    #[tokio::test]
    async fn only_a_server_that_can_resolve_names_passes() {
        let (server_failure, refused) = (2, 5);
        for (code, expected) in [
            (NO_ERROR, CheckResult::Ok),
            (NO_SUCH_NAME, CheckResult::Ok),
            (server_failure, CheckResult::Failed),
            (refused, CheckResult::Failed),
        ] {
            let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let servers = Upstream::new(vec![server.local_addr().unwrap()]);
            let respond = async {
                let mut packet = [0; 512];
                let (length, client) = server.recv_from(&mut packet).await.unwrap();
                assert!(packet[..length].ends_with(b"\x07example\x03com\0\0\x01\0\x01"));
                packet[2] |= IS_RESPONSE;
                packet[3] = code;
                server.send_to(&packet[..length], client).await.unwrap();
            };
            let (check, ()) = tokio::join!(check_servers(&servers), respond);
            assert_eq!(check.result, expected, "{code}: {}", check.detail);
        }
    }

    #[tokio::test]
    async fn a_host_without_name_servers_fails() {
        let check = check_servers(&Upstream::default()).await;
        assert!(check.failure().unwrap().contains("no upstream name server"), "{check:?}");
    }
}
