//! What `pontoon login LINK` gets beside its session: a certificate of the same user and group,
//! which expires with the session.

use pontoon_cluster::admins::{AdminCertificate, CertificateUser, Revocation};
use pontoon_cluster::identity::certificate::CertificateRequest;
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::rpc::RpcError;
use pontoon_store::{Read, Store};

use crate::ledger::Ledger;
use crate::sessions::{Session, change, now};

/// A certificate and its key, both PEM. `None` if the session must do: a certificate has only one
/// group, and must be listed to be revoked.
pub(crate) async fn issue_certificate(
    store: &Store,
    session: &Session,
) -> Result<Option<(String, String)>, RpcError> {
    let (records, grant) = (ClusterRecords::new(store.clone()), &session.record.grant);
    if grant.groups.len() > 1
        || !records.admin_certificates(Read::Linearizable).await?.has_room_for_user()
    {
        return Ok(None);
    }

    let cluster = records.cluster().await?;
    let user = CertificateUser { name: grant.user.clone(), group: grant.groups.first().cloned() };
    let request = CertificateRequest::create().map_err(|error| RpcError::internal(&error))?;
    // A certificate is still valid in its last second.
    let seconds = session.record.ends - now() - 1;
    let signed = cluster
        .ca
        .sign_for_user(&request.request_pem, &user.name, user.group.as_deref(), Some(seconds))
        .map_err(|error| RpcError::internal(&error))?;

    let listed = AdminCertificate {
        serial: signed.serial,

        user: Some(user),
        expires: signed.expires,
        issued: Some(now()),
        ..AdminCertificate::default()
    };
    records.add_admin_certificate(&listed, now()).await?;
    let add = |ledger: &mut Ledger| ledger.add_certificate(&session.id, &listed.serial, now());
    change(store, add).await?;
    Ok(Some((signed.pem, request.key_pem)))
}

/// Revokes the certificates that links were exchanged for.
pub(crate) async fn revoke_certificates(store: &Store, ledger: &Ledger) -> Result<(), RpcError> {
    let serials = Vec::from_iter(ledger.certificates.keys().cloned());
    if !serials.is_empty() {
        let records = ClusterRecords::new(store.clone());
        records.revoke_admin_certificates(&Revocation::Serials(&serials), now()).await?;
    }
    Ok(())
}
