//! What a server's container needs at each start.

use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};

/// The start wrapper's part for pairs. A member whose data has a term starts read-only, without a
/// connection to a primary, and without the slots of links. Any other server loses what a pair has
/// left in its data, which covers copies, previews and restores.
#[must_use]
pub fn start_script(is_member: bool) -> String {
    let functions = concat!(include_str!("scripts/files.sh"), include_str!("scripts/start.sh"));
    format!("{functions}is_member={is_member}\n")
}

/// A self-signed certificate and its key, as PEM. Each start gets a new pair, so the cluster stores
/// no key. It's valid until the year 4096, rcgen's default, so a running server never needs another.
///
/// # Errors
/// If the system has no random numbers.
pub fn new_certificate() -> Result<String, rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut parameters = CertificateParams::new(["pontoon.invalid".to_owned()])?;
    parameters.distinguished_name.push(DnType::CommonName, "Pontoon database");
    Ok(parameters.self_signed(&key)?.pem() + key.serialize_pem().as_str())
}
