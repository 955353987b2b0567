//! The DNS queries of the self-test.

use hickory_proto::ProtoError;
use hickory_proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use pontoon_admin_types::cluster::self_test::Check;
use pontoon_agent_network::{NetworkConfig, resolv_conf};
use pontoon_discovery::dns::{DnsTransport, Upstream};

/// A reserved name, so that the query reveals nothing about the node.
const OUTSIDE_NAME: &str = "example.com";

/// A query for the IPv4 address of a name.
pub(super) fn query(name: &str) -> Result<Vec<u8>, ProtoError> {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name)?, RecordType::A));
    query.to_vec()
}

/// The response code; `None` if the packet isn't a DNS response.
pub(super) fn response_code(packet: &[u8]) -> Option<ResponseCode> {
    let metadata = Message::from_vec(packet).ok()?.metadata;
    (metadata.message_type == MessageType::Response).then_some(metadata.response_code)
}

/// Looks up a public name in the way that the node's DNS server does it for pods.
pub(crate) async fn check_outside(config: &NetworkConfig) -> Check {
    check_servers(&Upstream::from_resolv_conf(&resolv_conf::read(config), &[])).await
}

async fn check_servers(servers: &Upstream) -> Check {
    let query = query(OUTSIDE_NAME).expect("the name is valid");
    let cause = match servers.forward(&query, DnsTransport::Udp).await {
        Ok(reply) => match response_code(&reply) {
            // A private network's server may know no public names, and still works.
            Some(ResponseCode::NoError | ResponseCode::NXDomain) => {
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
        for (code, expected) in [
            (ResponseCode::NoError, CheckResult::Ok),
            (ResponseCode::NXDomain, CheckResult::Ok),
            (ResponseCode::ServFail, CheckResult::Failed),
            (ResponseCode::Refused, CheckResult::Failed),
        ] {
            let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let servers = Upstream::new(vec![server.local_addr().unwrap()]);
            let respond = async {
                let mut packet = [0; 512];
                let (length, client) = server.recv_from(&mut packet).await.unwrap();
                assert!(packet[..length].ends_with(b"\x07example\x03com\0\0\x01\0\x01"));
                let mut response = Message::from_vec(&packet[..length]).unwrap();
                response.metadata.message_type = MessageType::Response;
                response.metadata.response_code = code;
                server.send_to(&response.to_vec().unwrap(), client).await.unwrap();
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
