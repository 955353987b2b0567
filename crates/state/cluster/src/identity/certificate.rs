//! A node's own key and certificate, and what a peer's certificate says about the peer.

use std::net::IpAddr;

use data_encoding::HEXLOWER;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde::{Deserialize, Serialize};
use x509_parser::oid_registry::OID_X509_SERIALNUMBER;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::NodeRole;

/// A node's credentials, all PEM.
#[derive(Clone, Serialize, Deserialize)]
pub struct NodeCredentials {
    /// The node's certificate. While one CA replaces another, it is followed by the new CA's
    /// certificate as the former one signed it, for peers that trust only the former.
    pub certificate_pem: String,
    pub key_pem: String,
    /// The trusted CAs, the one that currently signs first.
    #[serde(rename = "authority_pem")]
    pub ca_pem: String,
}

/// A new key and its certificate request.
#[derive(Serialize, Deserialize)]
pub struct CertificateRequest {
    pub key_pem: String,
    pub request_pem: String,
}

/// The peer of a connection, according to its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertifiedPeer {
    /// The common name: of a node, or of a user.
    pub name: String,
    /// The certificate's serial number in hexadecimal.
    pub serial: String,
    /// The organizations, which are a user's groups in Kubernetes. `system:masters` is that of
    /// administrators.
    pub groups: Vec<String>,
    /// The role, if the certificate is a node's.
    pub role: Option<NodeRole>,
    /// The node id, if the certificate is a node's.
    pub node_id: Option<u64>,
}

/// Why credentials could not be read or created.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error("create a key and a certificate request")]
    Make(#[source] rcgen::Error),
    #[error("read a certificate or key (PEM)")]
    Pem(#[source] rustls::pki_types::pem::Error),
    #[error("read a certificate: {0}")]
    Der(String),
}

impl CertificateRequest {
    /// A new key and its certificate request.
    ///
    /// # Errors
    /// When the key cannot be created.
    pub fn create() -> Result<Self, CredentialsError> {
        Self::from_key(
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map_err(CredentialsError::Make)?,
        )
    }

    /// A certificate request for an existing key (PEM).
    ///
    /// # Errors
    /// When the key is malformed.
    pub(crate) fn with_key(key_pem: &str) -> Result<Self, CredentialsError> {
        Self::from_key(&KeyPair::from_pem(key_pem).map_err(CredentialsError::Make)?)
    }

    fn from_key(key: &KeyPair) -> Result<Self, CredentialsError> {
        let request = CertificateParams::default()
            .serialize_request(key)
            .and_then(|request| request.pem())
            .map_err(CredentialsError::Make)?;
        Ok(Self { key_pem: key.serialize_pem(), request_pem: request })
    }
}

impl NodeCredentials {
    /// The certificate chain to present, the node's own certificate first.
    ///
    /// # Errors
    /// When the PEM is malformed.
    pub fn chain(&self) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
        certificates(&self.certificate_pem)
    }

    /// The private key.
    ///
    /// # Errors
    /// When the PEM is malformed.
    pub fn key(&self) -> Result<PrivateKeyDer<'static>, CredentialsError> {
        PrivateKeyDer::from_pem_slice(self.key_pem.as_bytes()).map_err(CredentialsError::Pem)
    }

    /// The certificates of the trusted CAs, the one that currently signs first.
    ///
    /// # Errors
    /// When the PEM is malformed.
    pub fn ca_certificates(&self) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
        certificates(&self.ca_pem)
    }

    /// The name and the public key (both DER) of the CA that currently signs; `None` if its
    /// certificate is malformed.
    #[must_use]
    pub fn current_ca(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let ca_certificates = self.ca_certificates().ok()?;
        let (_, parsed) = X509Certificate::from_der(ca_certificates.first()?).ok()?;
        Some((parsed.subject().as_raw().to_vec(), parsed.public_key().raw.to_vec()))
    }

    /// Whether the current CA signed the certificate. Compares names, as each CA has its own.
    #[must_use]
    pub fn is_signed_by_current_ca(&self) -> bool {
        let (Ok(chain), Ok(ca_certificates)) = (self.chain(), self.ca_certificates()) else {
            return false;
        };
        let issuer_and_subject = |der: Option<&CertificateDer<'_>>| {
            let (_, parsed) = X509Certificate::from_der(der?).ok()?;
            Some((parsed.issuer().as_raw().to_vec(), parsed.subject().as_raw().to_vec()))
        };
        match (issuer_and_subject(chain.first()), issuer_and_subject(ca_certificates.first())) {
            (Some((issuer_of_node, _)), Some((_, current_ca))) => issuer_of_node == current_ca,
            _ => false,
        }
    }

    /// The certificate's notBefore and notAfter, in seconds since the epoch.
    ///
    /// # Errors
    /// When the certificate is malformed.
    pub fn validity(&self) -> Result<(i64, i64), CredentialsError> {
        let chain = self.chain()?;
        let leaf =
            chain.first().ok_or_else(|| CredentialsError::Der("no certificate".to_owned()))?;
        let (_, parsed) =
            X509Certificate::from_der(leaf).map_err(|e| CredentialsError::Der(e.to_string()))?;
        let validity = parsed.validity();
        Ok((validity.not_before.timestamp(), validity.not_after.timestamp()))
    }

    /// Whether `now` (seconds since the epoch) is outside the certificate's validity: it has
    /// expired, or a clock that was ahead has dated it.
    #[must_use]
    pub fn is_out_of_date(&self, now: i64) -> bool {
        self.validity().is_ok_and(|(not_before, not_after)| now < not_before || now > not_after)
    }

    /// Whether the certificate is valid for a server with this address. A manager's may lack one:
    /// the node's after a change, or that of the service `kubernetes` if an earlier version signed
    /// it.
    #[must_use]
    pub fn is_valid_for(&self, address: IpAddr) -> bool {
        self.has_name(&GeneralName::IPAddress(&pontoon_ip_family::octets(address)))
    }

    /// Whether the certificate has the name of all nodes. Those of earlier versions lack it.
    #[must_use]
    pub fn is_valid_for_any_node(&self) -> bool {
        self.has_name(&GeneralName::DNSName(super::ANY_NODE))
    }

    fn has_name(&self, name: &GeneralName<'_>) -> bool {
        let chain = self.chain().unwrap_or_default();
        let parsed = chain.first().and_then(|leaf| X509Certificate::from_der(leaf).ok());
        let names = parsed.as_ref().and_then(|(_, leaf)| leaf.subject_alternative_name().ok()?);
        names.is_some_and(|names| names.value.general_names.contains(name))
    }

    /// Whether two thirds of the certificate's validity have passed at `now` (seconds since the
    /// epoch), or it is not valid yet, or cannot be read.
    #[must_use]
    pub fn needs_renewal(&self, now: i64) -> bool {
        self.validity().map_or(true, |(not_before, not_after)| {
            now < not_before || now >= not_before + (not_after - not_before) / 3 * 2
        })
    }
}

impl CertifiedPeer {
    /// Reads name, role and node id from a verified certificate.
    ///
    /// # Errors
    /// When the certificate is malformed or has no common name.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, CredentialsError> {
        let (_, parsed) = X509Certificate::from_der(certificate)
            .map_err(|e| CredentialsError::Der(e.to_string()))?;
        let subject = parsed.subject();
        let text = |attribute: &x509_parser::x509::AttributeTypeAndValue<'_>| {
            attribute.as_str().ok().map(str::to_owned)
        };
        let name = subject
            .iter_common_name()
            .find_map(text)
            .ok_or_else(|| CredentialsError::Der("no common name".to_owned()))?;
        let unit = subject.iter_organizational_unit().find_map(text);
        let role = [NodeRole::Manager, NodeRole::Worker]
            .into_iter()
            .find(|role| unit.as_deref() == Some(role.organizational_unit()));
        let groups = subject.iter_organization().filter_map(text).collect();
        // The subject's attribute of this name, not the serial number of the certificate.
        let node_id = subject.iter_by_oid(&OID_X509_SERIALNUMBER).find_map(text);
        let node_id = node_id.and_then(|node_id| u64::from_str_radix(&node_id, 16).ok());
        let serial = HEXLOWER.encode(parsed.raw_serial());
        Ok(Self { name, serial, groups, role, node_id })
    }
}

/// All certificates of a PEM text.
///
/// # Errors
/// When the PEM is malformed.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(CredentialsError::Pem)
}

/// Splits a PEM bundle into single certificates.
pub fn split_pem(bundle: &str) -> impl Iterator<Item = &str> {
    let parts = bundle.split_inclusive("-----END CERTIFICATE-----");
    // The last part is the line break at the end of the bundle.
    parts.filter(|part| part.contains("BEGIN"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::ca::{CertificateAuthority, Subject};
    use std::net::Ipv4Addr;

    #[test]
    fn names_in_a_certificate_request_are_ignored() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["evil.example".to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, "admin");
        let request = params.serialize_request(&key).unwrap().pem().unwrap();
        let subject = Subject::Node {
            name: "n1",
            node_id: 0x1f,
            role: NodeRole::Worker,
            address: "192.0.2.1".parse().unwrap(),
            kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
            cluster: "c1",
        };
        let signed = ca.sign(&request, &subject).unwrap();
        let leaf = &certificates(&signed).unwrap()[0];
        let peer = CertifiedPeer::of(leaf).unwrap();
        assert_eq!((peer.name.as_str(), peer.role), ("n1", Some(NodeRole::Worker)));
        assert_eq!(peer.node_id, Some(0x1f));
        let (_, parsed) = X509Certificate::from_der(leaf).unwrap();
        let names = format!("{:?}", parsed.subject_alternative_name());
        assert!(!names.contains("evil"), "{names}");
        assert!(!names.contains("IPAddress"), "a worker's certificate names an address: {names}");
        assert!(!names.contains("manager"), "a worker's certificate names it a manager: {names}");
    }

    #[test]
    fn manager_certificates_are_valid_for_their_ip_addresses() {
        let ca = CertificateAuthority::create("c1").unwrap();
        let request = CertificateRequest::create().unwrap();
        let subject = Subject::Node {
            name: "n1",
            node_id: 1,
            role: NodeRole::Manager,
            address: "192.0.2.1".parse().unwrap(),
            kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
            cluster: "c1",
        };
        let certificate_pem = ca.sign(&request.request_pem, &subject).unwrap();
        let key_pem = request.key_pem;
        let credentials = NodeCredentials { certificate_pem, key_pem, ca_pem: String::new() };
        for (address, expected) in
            [([10, 96, 0, 1], true), ([192, 0, 2, 1], true), ([10, 96, 0, 2], false)]
        {
            assert_eq!(credentials.is_valid_for(address.into()), expected, "{address:?}");
        }
    }
}
