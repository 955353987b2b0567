//! The client certificates of administrators and other users, on managers.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_admin_types::cluster::administration::CheckedChange;
use pontoon_admin_types::cluster::certificates::{
    ClientCertificate, ClientCertificates, RevokeOptions, RevokedCertificates,
};
use pontoon_cluster::admins::{AdminCertificate, AdminCertificates, Revocation, SERIAL_DIGITS};
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_dashboard::sessions::end_sessions;
use pontoon_http::Body;
use pontoon_rbac::Identity;
use pontoon_store::Read;

use crate::daemon::Daemon;

/// Lists the certificates.
pub(crate) async fn list(daemon: &Arc<dyn Daemon>) -> Result<ClientCertificates, RpcError> {
    let member = daemon.member().await?;
    let records = &member.manager()?.with_quorum()?.records;
    let certificates = records.admin_certificates(Read::Linearizable).await?;
    Ok(ClientCertificates { certificates: describe(&certificates) })
}

/// Checks a request to revoke certificates. `own` is the serial number of the caller's certificate.
pub(crate) async fn check(
    daemon: &Arc<dyn Daemon>,
    own: Option<&str>,
    body: Body,
) -> Result<CheckedChange, RpcError> {
    let RevokeOptions { serials, all } = read_json(body).await?;
    let member = daemon.member().await?;
    let records = &member.manager()?.with_quorum()?.records;
    let known = records.admin_certificates(Read::Linearizable).await?;
    let serials = if all { Vec::new() } else { complete_serials(&known, &serials)? };

    let with_user = |serial: &String| {
        let listed = known.list.iter().find(|certificate| certificate.serial == *serial);
        format!("{serial} ({})", listed.map_or_else(|| "not listed".to_owned(), user_of))
    };
    let mut effect = match all {
        true => "This revokes all certificates, and ends all dashboard sessions.".to_owned(),
        false => format!(
            "This revokes {}, and ends that user's dashboard sessions.",
            Vec::from_iter(serials.iter().map(with_user)).join(" and ")
        ),
    };
    if own.is_some_and(|own| all || serials.iter().any(|serial| serial == own)) {
        effect += " That includes the certificate you're using now. To log in again, you'll need \
                   SSH access to a manager, or a link from another administrator.";
    }
    Ok(CheckedChange { effect })
}

fn complete_serials(known: &AdminCertificates, typed: &[String]) -> Result<Vec<String>, RpcError> {
    typed.iter().map(|text| known.complete_serial(&parse_serial(text)?)).collect()
}

fn user_of(certificate: &AdminCertificate) -> String {
    certificate.user.as_ref().map_or_else(|| Identity::admin().user, |user| user.name.clone())
}

/// Revokes some or all certificates.
pub(crate) async fn revoke(
    daemon: &Arc<dyn Daemon>,
    body: Body,
) -> Result<RevokedCertificates, RpcError> {
    let RevokeOptions { serials, all } = read_json(body).await?;
    let member = daemon.member().await?;
    let records = &member.manager()?.with_quorum()?.records;
    let known = records.admin_certificates(Read::Linearizable).await?;
    let serials = if all { Vec::new() } else { complete_serials(&known, &serials)? };
    let revocation = if all { Revocation::All } else { Revocation::Serials(&serials) };
    let now = Timestamp::now().as_second();
    // Whoever has stolen a certificate may have a session of its user, too.
    let revoked = known.list.iter().filter(|certificate| serials.contains(&certificate.serial));
    let mut users: Vec<_> = revoked.map(user_of).map(Some).collect();
    users.extend(all.then_some(None));
    let certificates = records.revoke_admin_certificates(&revocation, now).await?;
    let store = &member.manager()?.store;
    for user in users {
        end_sessions(store, user.as_deref()).await?;
    }
    let warning = unlisted_warning(&known, &serials);
    Ok(RevokedCertificates { certificates: describe(&certificates), revoked: serials, warning })
}

/// The warning about revoked serial numbers that were not in the list.
fn unlisted_warning(known: &AdminCertificates, revoked: &[String]) -> Option<String> {
    let is_unlisted =
        |serial: &&String| !known.list.iter().any(|certificate| certificate.serial == **serial);
    let unlisted: Vec<&str> = revoked.iter().filter(is_unlisted).map(String::as_str).collect();
    (!unlisted.is_empty()).then(|| {
        format!(
            "not found in `pontoon cert ls`: {}; check the serial number for typos. A \
             certificate issued by Pontoon's first release can be missing from that list",
            unlisted.join(", ")
        )
    })
}

/// Parses a serial number as printed by `openssl x509 -serial` and other tools.
fn parse_serial(text: &str) -> Result<String, RpcError> {
    let digits = text.trim_start_matches("serial=").replace(':', "").to_ascii_lowercase();
    let is_valid = (1..=SERIAL_DIGITS).contains(&digits.len())
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then_some(digits).ok_or_else(|| {
        RpcError::bad_request(format!(
            "{text:?} is not the serial number of a certificate; see `pontoon cert ls`"
        ))
    })
}

fn describe(certificates: &AdminCertificates) -> Vec<ClientCertificate> {
    let time = |second: i64| Timestamp::from_second(second).ok();
    let describe = |certificate: &AdminCertificate| ClientCertificate {
        serial: certificate.serial.clone(),
        manager: certificate.manager.clone(),
        user: certificate.user.as_ref().map(|user| user.name.clone()),
        expires: time(certificate.expires),
        revoked: certificate.revoked.and_then(time),
    };
    certificates.list.iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_numbers_are_accepted_in_all_common_formats() {
        for text in ["0a1b", "0A:1B", "serial=0A1B"] {
            assert_eq!(parse_serial(text).unwrap(), "0a1b");
        }
        for text in ["", "admin", &"1".repeat(41)] {
            assert!(parse_serial(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_serial_number_that_is_not_in_the_list_causes_a_warning() {
        let [listed, unlisted] = ["1", "2"].map(|digit| digit.repeat(SERIAL_DIGITS));
        let certificate =
            AdminCertificate { serial: listed.clone(), expires: 9, ..AdminCertificate::default() };
        let mut known = AdminCertificates::default();
        known.list.push(certificate);
        assert_eq!(unlisted_warning(&known, std::slice::from_ref(&listed)), None);
        let warning = unlisted_warning(&known, &[listed.clone(), unlisted.clone()]).unwrap();
        assert!(warning.contains(&unlisted) && !warning.contains(&listed), "{warning}");
    }
}
