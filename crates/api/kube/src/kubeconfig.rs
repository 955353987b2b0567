//! Kubeconfigs with a client certificate that is valid for a year: the administrator's, who is in
//! `system:masters`, and those of other users.

use std::net::{IpAddr, SocketAddr};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_cluster::admins::{AdminCertificate, CertificateUser};
use pontoon_cluster::identity::ca::Subject;
use pontoon_cluster::identity::certificate::{CertificateRequest, CertifiedPeer, NodeCredentials};
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::records::ClusterRecord;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{is_host, parse_address};

/// The administrator's certificate in a kubeconfig that [`create`] has made on this `manager`.
/// `None` if it is missing or due for renewal.
#[must_use]
pub fn certificate(kubeconfig: &str, manager: &str, now: i64) -> Option<AdminCertificate> {
    let base64 = field(kubeconfig, "client-certificate-data")?;
    let certificate_pem = String::from_utf8(STANDARD.decode(base64).ok()?).ok()?;
    // To read the certificate, its key and CA are not needed.
    let (key_pem, ca_pem) = (String::new(), String::new());
    let credentials = NodeCredentials { certificate_pem, key_pem, ca_pem };
    if credentials.needs_renewal(now) {
        return None;
    }
    let peer = CertifiedPeer::of(credentials.chain().ok()?.first()?).ok()?;
    let (issued, expires) = credentials.validity().ok()?;
    let manager = Some(manager.to_owned());
    Some(AdminCertificate {
        serial: peer.serial,
        manager,
        issued: Some(issued),
        expires,
        ..AdminCertificate::default()
    })
}

/// The value of the first line `KEY: VALUE`.
fn field<'a>(kubeconfig: &'a str, key: &str) -> Option<&'a str> {
    let value = |line: &'a str| line.trim().strip_prefix(key)?.strip_prefix(": ");
    kubeconfig.lines().find_map(value).map(str::trim)
}

/// A new kubeconfig of the administrator for the API at this address.
///
/// # Errors
/// When the key or certificate cannot be created.
pub fn create(cluster: &ClusterRecord, address: IpAddr) -> Result<String, RpcError> {
    create_for(cluster, address, &Subject::Admin, CONTEXT)
}

/// [`create`] for another user. No name in it is in the administrator's file, so `KUBECONFIG` can
/// list both.
///
/// # Errors
/// When the key or certificate cannot be created.
pub fn create_for_user(
    cluster: &ClusterRecord,
    address: IpAddr,
    user: &CertificateUser,
) -> Result<String, RpcError> {
    let subject = Subject::User { name: &user.name, group: user.group.as_deref() };
    create_for(cluster, address, &subject, &format!("{}@{CONTEXT}", user.name))
}

fn create_for(
    cluster: &ClusterRecord,
    address: IpAddr,
    subject: &Subject<'_>,
    context: &str,
) -> Result<String, RpcError> {
    let request = CertificateRequest::create().map_err(|e| RpcError::internal(&e))?;
    let certificate = cluster.ca.sign(&request.request_pem, subject);
    let certificate = certificate.map_err(|e| RpcError::internal(&e))?;
    let credentials = EncodedCredentials {
        ca: STANDARD.encode(&cluster.ca.certificate_pem),
        certificate: STANDARD.encode(certificate),
        key: STANDARD.encode(&request.key_pem),
    };
    let server_name = cluster.ca.server_name.as_deref().unwrap_or(DEFAULT_SERVER_NAME);
    let server = SocketAddr::new(address, cluster.ports.kube).to_string();
    let namespace = None;
    Ok(render(&credentials, server_name, &[(context.to_owned(), server)], namespace))
}

/// Whether a kubeconfig from [`create`] trusts the cluster's current certificate authority.
#[must_use]
pub fn trusts_current_ca(kubeconfig: &str, cluster: &ClusterRecord) -> bool {
    kubeconfig.contains(&STANDARD.encode(&cluster.ca.certificate_pem))
}

/// The name of the administrator's current context.
const CONTEXT: &str = "pontoon";
/// The administrator's name in the kubeconfig. Other users have the name of their context.
const ADMIN: &str = "admin";
/// The server name in every manager's certificate, whatever the manager's address. Certificates of
/// a CA that was created by a rotation have a name of that CA instead.
const DEFAULT_SERVER_NAME: &str = "kubernetes.default.svc";

/// Certificates and key of a kubeconfig: PEM in base64.
struct EncodedCredentials {
    /// The certificate of the CA that clients trust.
    ca: String,
    certificate: String,
    key: String,
}

/// Resolves `--server`: a manager's name, or any other address of the API. Returns a host, with its
/// port if the user gave one.
///
/// # Errors
/// When it is neither.
pub fn host_of(server: &str, managers: &[ManagerAddress]) -> Result<String, RpcError> {
    if let Some(manager) = managers.iter().find(|manager| manager.name == server) {
        return Ok(manager.address.ip().to_string());
    }
    // A domain name or IP address, for example of a load balancer or behind NAT.
    if server.contains(['.', ':']) && is_host(server) {
        return Ok(server.to_owned());
    }
    let names: Vec<&str> = managers.iter().map(|manager| manager.name.as_str()).collect();
    Err(RpcError::not_found(format!(
        "--server {server:?} is neither a manager ({}) nor an address HOST.DOMAIN[:PORT] or ADDR[:PORT]",
        names.join(", ")
    )))
}

/// Extends a kubeconfig from [`create`]: the current context gets the server `current_host`
/// (`HOST[:PORT]`), and every manager gets a context of its own. `api_port` is the managers' port
/// of the API, and the default for `current_host`. `namespace` is the one that clients use if the
/// user names none.
///
/// # Errors
/// When the file lacks a field that [`create`] writes.
pub fn with_contexts(
    kubeconfig: &str,
    current_host: &str,
    managers: &[ManagerAddress],
    api_port: u16,
    namespace: Option<&str>,
) -> Result<String, RpcError> {
    let required_field = |key: &str| {
        field(kubeconfig, key).map(str::to_owned).ok_or_else(|| {
            RpcError::unavailable(format!("this manager's kubeconfig is damaged: it has no {key}"))
        })
    };
    let credentials = EncodedCredentials {
        ca: required_field("certificate-authority-data")?,
        certificate: required_field("client-certificate-data")?,
        key: required_field("client-key-data")?,
    };
    let current_server = match parse_address(current_host, api_port) {
        Some(address) => address.to_string(),
        // A domain name with a port.
        None if current_host.contains(':') => current_host.to_owned(),
        None => format!("{current_host}:{api_port}"),
    };
    let api_of = |m: &ManagerAddress| SocketAddr::new(m.address.ip(), api_port).to_string();
    let context = field(kubeconfig, "current-context").unwrap_or(CONTEXT);
    let mut contexts = vec![(context.to_owned(), current_server)];
    contexts.extend(managers.iter().map(|m| (format!("{context}-{}", m.name), api_of(m))));
    let server_name = field(kubeconfig, "tls-server-name").unwrap_or(DEFAULT_SERVER_NAME);
    Ok(render(&credentials, server_name, &contexts, namespace))
}

/// Renders the file. `contexts` has the name and the server (`HOST:PORT`) of each context. The
/// first is the current one. `namespace` is that of all; `None` is `default`.
fn render(
    credentials: &EncodedCredentials,
    server_name: &str,
    contexts: &[(String, String)],
    namespace: Option<&str>,
) -> String {
    let EncodedCredentials { ca, certificate, key } = credentials;
    let current = contexts.first().map_or(CONTEXT, |(name, _)| name.as_str());
    let user = if current == CONTEXT { ADMIN } else { current };
    let clusters: String = contexts
        .iter()
        .map(|(name, server)| {
            format!(
                "- name: {name}\n  cluster:\n    server: https://{server}\n    tls-server-name: {server_name}\n    \
                 certificate-authority-data: {ca}\n"
            )
        })
        .collect();
    // In quotes, because the name may be a number.
    let namespace = namespace.map_or_else(String::new, |n| format!("    namespace: \"{n}\"\n"));
    let contexts: String = contexts
        .iter()
        .map(|(name, _)| {
            format!(
                "- name: {name}\n  context:\n    cluster: {name}\n    user: {user}\n{namespace}"
            )
        })
        .collect();
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: {current}\nclusters:\n{clusters}\
         users:\n- name: {user}\n  user:\n    client-certificate-data: {certificate}\n    client-key-data: {key}\n\
         contexts:\n{contexts}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn managers() -> Vec<ManagerAddress> {
        ["a", "b"]
            .into_iter()
            .zip(1..)
            .map(|(name, n)| ManagerAddress {
                name: name.to_owned(),
                address: SocketAddr::from(([192, 0, 2, n], 2377)),
                node_id: u64::from(n),
                gossip_port: 7946,
            })
            .collect()
    }

    /// The fields that are read from an existing kubeconfig.
    const KUBECONFIG: &str =
        "certificate-authority-data: QQ==\nclient-certificate-data: Qg==\nclient-key-data: Qw==\n";

    #[test]
    fn every_manager_has_a_context() {
        let extended = with_contexts(KUBECONFIG, "192.0.2.1", &managers(), 6443, None).unwrap();
        for (context, address) in
            [("pontoon", "192.0.2.1"), ("pontoon-a", "192.0.2.1"), ("pontoon-b", "192.0.2.2")]
        {
            let cluster =
                format!("- name: {context}\n  cluster:\n    server: https://{address}:6443");
            assert!(extended.contains(&cluster), "{context}: {extended}");
        }
        assert!(extended.contains("current-context: pontoon\n"), "{extended}");
        assert!(
            with_contexts("", "192.0.2.1", &managers(), 6443, None).is_err(),
            "no certificates"
        );
    }

    #[test]
    fn the_file_of_a_user_has_its_own_names() {
        let kubeconfig = format!("current-context: eve@pontoon\n{KUBECONFIG}");
        let extended = with_contexts(&kubeconfig, "192.0.2.1", &managers(), 6443, None).unwrap();
        for line in
            ["current-context: eve@pontoon\n", "name: eve@pontoon-b\n", "user: eve@pontoon\n"]
        {
            assert!(extended.contains(line), "{line}: {extended}");
        }
        assert!(!extended.contains("admin") && !extended.contains(" pontoon\n"), "{extended}");
    }

    #[test]
    fn every_context_has_the_namespace_of_the_user() {
        let namespace = |namespace: Option<&str>| {
            let extended = with_contexts(KUBECONFIG, "192.0.2.1", &managers(), 6443, namespace);
            extended.unwrap().matches("    namespace: \"7\"\n").count()
        };
        let contexts = 3;
        assert_eq!((namespace(Some("7")), namespace(None)), (contexts, 0));
    }

    #[test]
    fn the_current_context_has_the_chosen_server() {
        // A manager.
        let address_of_b = host_of("b", &managers()).unwrap();
        let extended = with_contexts(KUBECONFIG, &address_of_b, &managers(), 6443, None).unwrap();
        assert!(extended.contains("name: pontoon\n  cluster:\n    server: https://192.0.2.2:6443"));
        // A load balancer with its own port. The managers' API has another one.
        let load_balancer = "api.example.org:443";
        let extended = with_contexts(KUBECONFIG, load_balancer, &managers(), 16_443, None).unwrap();
        assert!(extended.contains("server: https://api.example.org:443\n"), "{extended}");
        assert!(extended.contains("server: https://192.0.2.2:16443\n"), "{extended}");
    }

    #[test]
    fn the_server_name_of_a_rotated_ca_stays() {
        let extended = with_contexts(KUBECONFIG, "192.0.2.1", &managers(), 6443, None).unwrap();
        assert!(extended.contains("tls-server-name: kubernetes.default.svc\n"), "{extended}");
        let rotated = extended.replace(DEFAULT_SERVER_NAME, "1.ca");
        let extended = with_contexts(&rotated, "b", &managers(), 6443, None).unwrap();
        let contexts = 3;
        assert_eq!(extended.matches("tls-server-name: 1.ca\n").count(), contexts, "{extended}");
    }

    #[test]
    fn a_server_is_a_manager_or_an_address() {
        for valid in ["a", "192.0.2.9", "192.0.2.9:443", "api.example.org", "[2001:db8::1]:443"] {
            assert!(host_of(valid, &managers()).is_ok(), "{valid}");
        }
        for invalid in ["c", "", "a.b:http", "https://a.b", "a.b\nkey: 1", "a b.c", "a.b:1:2"] {
            assert!(host_of(invalid, &managers()).is_err(), "{invalid:?}");
        }
    }
}
