//! The cluster's certificate authority. Signs certificates of nodes and users. From a request it
//! takes only the public key, never names or extensions.

// During a rotation, nodes and joining servers that only trust the old CA get the new CA
// cross-signed. API clients can't use that, because the first CA allows no intermediates and Go
// checks this. They get a second certificate, chosen by SNI: each new CA has its own name, which
// kubeconfigs carry in `tls-server-name`. A rotation never ends by a timer, which would lock out
// old kubeconfigs, and can't be reversed, because the old key may be compromised.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use data_encoding::HEXLOWER;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use serde::{Deserialize, Serialize};

use super::request::{RequestError, requested_key};
use super::{ANY_MANAGER, ANY_NODE, DOMAIN, NodeRole, node_dns_name};

/// Validity of a node certificate, which is renewed after two thirds of it.
pub(crate) const NODE_CERTIFICATE_DAYS: i64 = 90;
/// How many days after its expiry a certificate can be renewed. After that the node has to join
/// again, so that an old disk does not give access forever.
pub(crate) const EXPIRED_RENEWAL_DAYS: i64 = 30;
/// Validity of a user's certificate, such as an administrator's.
pub(crate) const ADMIN_CERTIFICATE_DAYS: i64 = 365;
/// How long before its signing a certificate that a user has requested is valid, as in Kubernetes.
const BACKDATING_SECONDS: i64 = 5 * 60;
/// The OID of the subject's attribute that holds the node's id in hexadecimal: serialNumber of
/// X.520. It has nothing to do with the serial number of the certificate.
const NODE_ID_ATTRIBUTE: &[u64] = &[2, 5, 4, 5];
/// Validity of the CA's own certificate.
const CA_DAYS: i64 = 20 * 365;

/// The CA's certificate and key (PEM). Kept in the replicated store, so that any manager can sign.
#[derive(Clone, Serialize, Deserialize)]
pub struct CertificateAuthority {
    pub certificate_pem: String,
    key_pem: String,
    /// The server name (SNI) that API clients send if they trust only this CA. While it replaces
    /// another one, managers have a certificate of each, and select the right one by this name. The
    /// first CA of a cluster replaces none and has no name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
}

/// The subject of a certificate.
pub enum Subject<'a> {
    Node {
        name: &'a str,
        /// Distinguishes the node from earlier and later ones of the same name.
        node_id: u64,
        role: NodeRole,
        /// The node's address, for which a manager's certificate is valid.
        address: IpAddr,
        /// The cluster IP of the service `kubernetes`, for which a manager's certificate is valid,
        /// too.
        kubernetes_ip: Ipv4Addr,
        /// The cluster's id.
        cluster: &'a str,
    },
    /// An administrator.
    Admin,
    /// Another user of the Kubernetes API.
    User { name: &'a str, group: Option<&'a str> },
}

/// A certificate that a user has requested.
pub struct UserCertificate {
    pub pem: String,
    /// In hexadecimal.
    pub serial: String,
    /// In seconds since the epoch.
    pub expires: i64,
}

/// Why the CA could not be created or could not sign.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error("create the cluster's certificate authority")]
    Create(#[source] rcgen::Error),
    #[error("read the cluster's certificate authority")]
    Read(#[source] rcgen::Error),
    #[error("read the certificate request")]
    Request(#[source] RequestError),
    #[error("sign a certificate for {0}")]
    Sign(String, #[source] rcgen::Error),
}

impl CertificateAuthority {
    /// Creates the CA of a new cluster.
    ///
    /// # Errors
    /// When the key cannot be created.
    pub fn create(cluster: &str) -> Result<Self, CaError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(CaError::Create)?;
        let params = ca_params(&format!("pontoon-ca-{cluster}"), cluster);
        let certificate = params.self_signed(&key).map_err(CaError::Create)?;
        let (certificate_pem, key_pem) = (certificate.pem(), key.serialize_pem());
        Ok(Self { certificate_pem, key_pem, server_name: None })
    }

    /// Creates a CA to replace this one. Also returns the new CA's certificate as this one signs it
    /// (PEM): with that as an intermediate, nodes that trust only this CA accept what the new one
    /// signs.
    ///
    /// # Errors
    /// When the key cannot be created, or this CA cannot be read.
    pub(crate) fn successor(&self, cluster: &str) -> Result<(Self, String), CaError> {
        let id = format!("{:016x}", rand::random::<u64>());
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(CaError::Create)?;
        let params = ca_params(&format!("pontoon-ca-{cluster}-{id}"), cluster);
        let certificate = params.self_signed(&key).map_err(CaError::Create)?;
        let cross_signed = params.signed_by(&key, &self.issuer()?).map_err(CaError::Create)?;
        let new = Self {
            certificate_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
            server_name: Some(format!("{id}.ca.{DOMAIN}")),
        };
        Ok((new, cross_signed.pem()))
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, CaError> {
        let key = KeyPair::from_pem(&self.key_pem).map_err(CaError::Read)?;
        Issuer::from_ca_cert_pem(&self.certificate_pem, key).map_err(CaError::Read)
    }

    /// Signs the public key of a certificate request (PEM) for the subject. Names and extensions in
    /// the request are ignored.
    ///
    /// # Errors
    /// When the request is malformed, or this CA cannot be read.
    pub fn sign(&self, request_pem: &str, subject: &Subject<'_>) -> Result<String, CaError> {
        self.sign_until(request_pem, subject, 0)
    }

    /// [`CertificateAuthority::sign`], with a validity that lasts at least until `end`, in seconds
    /// since the epoch.
    pub(crate) fn sign_until(
        &self,
        request_pem: &str,
        subject: &Subject<'_>,
        end: u64,
    ) -> Result<String, CaError> {
        let issuer = self.issuer()?;
        let key = requested_key(request_pem).map_err(CaError::Request)?;
        let sign_error = |source| {
            let name = match subject {
                Subject::Node { name, .. } => format!("node {name}"),
                Subject::Admin => "admin".to_owned(),
                Subject::User { name, .. } => format!("user {name}"),
            };
            CaError::Sign(name, source)
        };
        let mut params =
            subject_params(subject, self.server_name.as_deref()).map_err(sign_error)?;
        let end = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(end);
        params.not_after = params.not_after.max(end);
        Ok(params.signed_by(&key, &issuer).map_err(sign_error)?.pem())
    }

    /// [`CertificateAuthority::sign`] for a user who has chosen the key, and perhaps a shorter
    /// validity in seconds.
    ///
    /// # Errors
    /// When the request is malformed, or this CA cannot be read.
    pub fn sign_for_user(
        &self,
        request_pem: &str,
        name: &str,
        group: Option<&str>,
        seconds: Option<i64>,
    ) -> Result<UserCertificate, CaError> {
        let key = requested_key(request_pem).map_err(CaError::Request)?;
        let sign_error = |source| CaError::Sign(format!("user {name}"), source);
        let subject = Subject::User { name, group };
        let mut params = subject_params(&subject, None).map_err(sign_error)?;
        let now = jiff::Timestamp::now().as_second();
        let expires = now + seconds.unwrap_or(i64::MAX).min(ADMIN_CERTIFICATE_DAYS * 24 * 3600);
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        params.not_before = epoch + Duration::from_secs((now - BACKDATING_SECONDS).unsigned_abs());
        params.not_after = epoch + Duration::from_secs(expires.unsigned_abs());
        // By default it follows from the key: a new certificate would bring a revoked one back.
        // This first byte needs no padding in DER.
        let mut serial: [u8; 20] = rand::random();
        serial[0] = (serial[0] & 0x3f) | 0x40;
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        let pem = params.signed_by(&key, &self.issuer()?).map_err(sign_error)?.pem();
        let serial = HEXLOWER.encode(&serial);
        Ok(UserCertificate { pem, serial, expires })
    }
}

/// The parameters of a CA's certificate.
fn ca_params(common_name: &str, cluster: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(common_name, cluster, None);
    // No CA below this one. Nodes accept the next CA's cross-signed certificate all the same: their
    // TLS library does not apply this limit to a CA that it trusts.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, CA_DAYS);
    // Nothing renews a CA, so clients must accept one that was created with a clock that was ahead.
    params.not_before = params.not_before.min(rcgen::date_time_ymd(2020, 1, 1));
    params
}

/// The parameters of a subject's certificate. `ca_server_name` is the
/// [`CertificateAuthority::server_name`] of the CA that signs.
fn subject_params(
    subject: &Subject<'_>,
    ca_server_name: Option<&str>,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    set_validity(&mut params, NODE_CERTIFICATE_DAYS);
    match *subject {
        Subject::Node { name: node, node_id, role, address, kubernetes_ip, cluster } => {
            params.distinguished_name =
                distinguished_name(node, cluster, Some(role.organizational_unit()));
            let node_id_attribute = DnType::CustomDnType(NODE_ID_ATTRIBUTE.to_vec());
            params.distinguished_name.push(node_id_attribute, format!("{node_id:x}"));
            params.extended_key_usages =
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            params.subject_alt_names = alternative_names(node, role, address, kubernetes_ip)?;
            if let Some(name) = ca_server_name.filter(|_| role == NodeRole::Manager) {
                params.subject_alt_names.push(SanType::DnsName(name.try_into()?));
            }
        }
        Subject::Admin => {
            // In Kubernetes the organization is the user's group. This one has all permissions.
            params.distinguished_name = distinguished_name("admin", "system:masters", None);
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            set_validity(&mut params, ADMIN_CERTIFICATE_DAYS);
        }
        Subject::User { name, group } => {
            params.distinguished_name = DistinguishedName::new();
            params.distinguished_name.push(DnType::CommonName, name);
            if let Some(group) = group {
                params.distinguished_name.push(DnType::OrganizationName, group);
            }
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            set_validity(&mut params, ADMIN_CERTIFICATE_DAYS);
        }
    }
    Ok(params)
}

/// The DNS names and IP addresses (subjectAltName) of a node.
fn alternative_names(
    node: &str,
    role: NodeRole,
    address: IpAddr,
    kubernetes_ip: Ipv4Addr,
) -> Result<Vec<SanType>, rcgen::Error> {
    let mut names = vec![node_dns_name(node), ANY_NODE.to_owned()];
    if role == NodeRole::Manager {
        let api = ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "localhost"];
        names.push(ANY_MANAGER.to_owned());
        names.push(node.to_owned());
        names.extend(api.map(str::to_owned));
        names.push("kubernetes.default.svc.cluster.local".to_owned());
    }
    let mut sans = names
        .into_iter()
        .map(|n| Ok(SanType::DnsName(n.try_into()?)))
        .collect::<Result<Vec<_>, _>>()?;
    // Clients connect by IP address to managers only. A worker's address is what it claims, and a
    // certificate for it could be valid for the address of another server.
    if role == NodeRole::Manager {
        sans.push(SanType::IpAddress(address));
        sans.push(SanType::IpAddress(kubernetes_ip.into()));
        sans.push(SanType::IpAddress(IpAddr::from([127, 0, 0, 1])));
    }
    Ok(sans)
}

fn distinguished_name(
    common_name: &str,
    organization: &str,
    organizational_unit: Option<&str>,
) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name.push(DnType::OrganizationName, organization);
    if let Some(unit) = organizational_unit {
        name.push(DnType::OrganizationalUnitName, unit);
    }
    name
}

/// Makes a certificate valid for this many days from today. It begins a day earlier, so that peers
/// whose clocks are some hours behind accept it.
fn set_validity(params: &mut CertificateParams, days: i64) {
    let today = jiff::Zoned::now().with_time_zone(jiff::tz::TimeZone::UTC).date();
    let midnight = |date: jiff::civil::Date| {
        let month = u8::try_from(date.month()).expect("a month is 1 to 12");
        let day = u8::try_from(date.day()).expect("a day is 1 to 31");
        rcgen::date_time_ymd(i32::from(date.year()), month, day)
    };
    let yesterday = today.yesterday().expect("today is not the first day of the calendar");
    params.not_before = midnight(yesterday);
    params.not_after = midnight(today.saturating_add(jiff::Span::new().days(days)));
}
