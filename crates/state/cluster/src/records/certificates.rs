//! The record of the administrators' certificates that were issued or revoked.

use std::collections::BTreeSet;

use pontoon_store::Read;

use super::{ClusterRecords, encode};
use crate::admins::{AdminCertificate, AdminCertificates, Revocation};
use crate::rpc::RpcError;

const KEY: &str = "/pontoon/admin-certificates";

impl ClusterRecords {
    /// The administrators' certificates.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn admin_certificates(&self, read: Read) -> Result<AdminCertificates, RpcError> {
        Ok(self
            .get(KEY.into(), read)
            .await?
            .map(|(certificates, _)| certificates)
            .unwrap_or_default())
    }

    /// Records a new certificate, before the administrator gets it.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn add_admin_certificate(
        &self,
        certificate: &AdminCertificate,
        now: i64,
    ) -> Result<(), RpcError> {
        let add =
            |certificates: &mut AdminCertificates| certificates.list.push(certificate.clone());
        self.change_admin_certificates(add, now).await.map(drop)
    }

    /// Records that clients have just connected with these certificates.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn record_certificate_uses(
        &self,
        serials: &BTreeSet<String>,
        now: i64,
    ) -> Result<(), RpcError> {
        let record = |certificates: &mut AdminCertificates| {
            for certificate in &mut certificates.list {
                if serials.contains(&certificate.serial) {
                    certificate.used = Some(now);
                }
            }
        };
        self.change_admin_certificates(record, now).await.map(drop)
    }

    /// Revokes certificates on all managers. Returns the new list.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn revoke_admin_certificates(
        &self,
        revocation: &Revocation<'_>,
        now: i64,
    ) -> Result<AdminCertificates, RpcError> {
        self.change_admin_certificates(|certificates| certificates.revoke(revocation, now), now)
            .await
    }

    /// Changes the list with optimistic concurrency, and removes expired certificates from it.
    async fn change_admin_certificates(
        &self,
        change: impl Fn(&mut AdminCertificates),
        now: i64,
    ) -> Result<AdminCertificates, RpcError> {
        loop {
            let found = self.get(KEY.into(), Read::Linearizable).await?;
            let (mut certificates, revision): (AdminCertificates, u64) = found.unwrap_or_default();
            change(&mut certificates);
            certificates.prune(now.min(pontoon_clock::expiry_time().as_second()));
            if self.compare_and_swap(KEY.into(), revision, encode(&certificates)).await? {
                return Ok(certificates);
            }
        }
    }
}
