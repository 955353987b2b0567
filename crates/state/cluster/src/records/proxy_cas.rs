//! The CAs of the certificates with which managers pass requests on to aggregated API servers.
//!
//! Those servers believe such a client whichever user it names. So the cluster's own CA, which
//! signs for every node and user, must not be among these. Each of the cluster's CAs has one, which
//! comes and goes with it: a rotation replaces both.

use pontoon_store::Read;
use rcgen::{CertificateParams, KeyPair};
use serde::{Deserialize, Serialize};

use super::{ABSENT, ClusterRecord, ClusterRecords, encode};
use crate::identity::ca::{CertificateAuthority, Subject};
use crate::rpc::RpcError;

const KEY: &str = "/pontoon/proxy-cas";
/// The common name in the certificates.
pub const PROXY_CLIENT: &str = "front-proxy-client";

/// The CAs, the newest one first.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ProxyCas(Vec<ProxyCa>);

#[derive(Clone, Serialize, Deserialize)]
struct ProxyCa {
    /// The certificate (PEM) of the cluster's CA to which it belongs.
    owner: String,
    ca: CertificateAuthority,
}

impl ProxyCas {
    /// Their certificates (PEM).
    #[must_use]
    pub fn bundle(&self) -> String {
        self.0.iter().map(|one| one.ca.certificate_pem.as_str()).collect()
    }

    /// The certificates (PEM) of the cluster's CAs to which they belong.
    fn cluster_bundle(&self) -> String {
        self.0.iter().map(|one| one.owner.as_str()).collect()
    }

    /// A new client certificate and its key (PEM). The oldest CA signs: servers may not know a new
    /// one yet.
    ///
    /// # Errors
    /// When there is no CA yet, or it cannot be read.
    pub fn issue(&self) -> Result<(String, String), RpcError> {
        let oldest = self.0.last().ok_or_else(|| {
            RpcError::unavailable("the leader has not created the CA for aggregated APIs yet")
        })?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|e| RpcError::internal(&e))?;
        let request = CertificateParams::default().serialize_request(&key);
        let request = request.and_then(|request| request.pem());
        let request = request.map_err(|e| RpcError::internal(&e))?;
        let subject = Subject::User { name: PROXY_CLIENT, group: None };
        let certificate = oldest.ca.sign(&request, &subject).map_err(|e| RpcError::internal(&e))?;
        Ok((certificate, key.serialize_pem()))
    }

    /// One CA for each of the cluster's: the one that it has, or else a new one.
    fn following(&self, cluster: &ClusterRecord) -> Result<Self, RpcError> {
        let former = cluster.former_ca.iter().map(|former| &former.ca);
        let mut cas = Vec::new();
        for owner in [&cluster.ca].into_iter().chain(former) {
            let owner = owner.certificate_pem.clone();
            let ca = match self.0.iter().find(|one| one.owner == owner) {
                Some(known) => known.ca.clone(),
                None => {
                    let name = format!("proxy-{:016x}", rand::random::<u64>());
                    CertificateAuthority::create(&name).map_err(|e| RpcError::internal(&e))?
                }
            };
            cas.push(ProxyCa { owner, ca });
        }
        Ok(Self(cas))
    }
}

impl ClusterRecords {
    /// The CAs in this manager's copy of the state; none until the leader has created one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn proxy_cas(&self) -> Result<ProxyCas, RpcError> {
        Ok(self.get(KEY.into(), Read::Local).await?.map(|(cas, _)| cas).unwrap_or_default())
    }

    /// Creates and drops CAs so that they follow the cluster's, and returns them.
    ///
    /// # Errors
    /// When the store fails, or another manager has written them meanwhile.
    pub async fn update_proxy_cas(&self) -> Result<ProxyCas, RpcError> {
        let local = self.proxy_cas().await?;
        if local.cluster_bundle() == self.local_cluster().await?.ca_bundle() {
            return Ok(local);
        }
        let stored = self.get::<ProxyCas>(KEY.into(), Read::Linearizable).await?;
        let (stored, revision) = stored.unwrap_or((ProxyCas::default(), ABSENT));
        let cas = stored.following(&self.cluster().await?)?;
        let is_written = self.compare_and_swap(KEY.into(), revision, encode(&cas)).await?;
        is_written.then_some(cas).ok_or_else(|| RpcError::conflict("the CAs have just changed"))
    }
}
