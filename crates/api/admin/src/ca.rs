//! The cluster's CA and the key of service accounts' tokens, on managers.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use jiff::Timestamp;
use pontoon_admin_types::cluster::administration::CheckedChange;
use pontoon_admin_types::cluster::certificates::{
    Authority, AuthorityStatus, RotateOptions, RotatedTokenKeys, RotatingNode, TokenKey,
};
use pontoon_admin_types::data::variant_name;
use pontoon_cluster::identity::ca::CertificateAuthority;
use pontoon_cluster::identity::certificate::{NodeCredentials, certificates};
use pontoon_cluster::records::{ClusterRecord, no_rotation};
use pontoon_cluster::rotation::{
    self, NodeRotation, RotationState, check_quorum_is_ready, check_rotation_finished,
    forced_finish_warning,
};
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_dashboard::sessions::end_sessions;
use pontoon_http::Body;
use pontoon_store::Read;
use pontoon_tokens::{KeyDescription, TokenKeys};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::daemon::Daemon;
use crate::member::Member;

/// The current and the former CA, the progress of a rotation, and the keys of tokens.
pub(crate) async fn show(daemon: &Arc<dyn Daemon>) -> Result<AuthorityStatus, RpcError> {
    let member = &daemon.member().await?;
    let cluster = member.manager()?.records.cluster().await?;
    let mut state = describe(&cluster, &rotation_status(member, &cluster).await?)?;
    state.token_keys = Some(token_keys(member).await?);
    Ok(state)
}

/// Runs the checks of [`rotate`]. `serial` is that of the caller's certificate.
pub(crate) async fn check(
    daemon: &Arc<dyn Daemon>,
    serial: Option<&str>,
    body: Body,
) -> Result<CheckedChange, RpcError> {
    let RotateOptions { finish, force, token_key } = read_json(body).await?;
    let member = &daemon.member().await?;
    let records = &member.manager()?.with_quorum()?.records;
    if !finish {
        if !token_key {
            records.cluster().await?.check_no_rotation()?;
        }
        let subject = if token_key { "token signing key" } else { "certificate authority" };
        let effect = format!("This creates a new {subject}, and keeps trusting the old one.");
        return Ok(CheckedChange { effect });
    }
    if token_key {
        records.check_former_token_keys(Timestamp::now().as_second(), force).await?;
        let effect = "This revokes all service account tokens that the old keys signed.";
        return Ok(CheckedChange { effect: effect.to_owned() });
    }

    let nodes = check_finish(member, &records.cluster().await?, serial, force).await?;
    let mut effect = "This stops trusting the old certificate authority. Kubeconfigs and logins \
                      from before the rotation stop working, and all dashboard sessions end."
        .to_owned();
    let behind = nodes.iter().filter(|node| node.state != RotationState::Ready);
    let behind = Vec::from_iter(behind.map(|node| node.name.as_str()));
    if !behind.is_empty() {
        effect += &format!(" These nodes will have to rejoin the cluster: {}.", behind.join(", "));
    }
    Ok(CheckedChange { effect })
}

/// Fails unless the rotation of the CA may be finished. Returns the nodes' progress.
async fn check_finish(
    member: &Member,
    cluster: &ClusterRecord,
    serial: Option<&str>,
    force: bool,
) -> Result<Vec<NodeRotation>, RpcError> {
    let former = cluster.former_ca.as_ref().ok_or_else(no_rotation)?;
    if former.admin_serials.iter().any(|old| Some(old.as_str()) == serial) {
        return Err(RpcError::conflict(
            "your certificate is from the old certificate authority, so finishing the rotation \
             would lock you out. Run `pontoon login` again, or use a new file from `pontoon \
             kubeconfig`, and then finish the rotation",
        ));
    }

    let nodes = rotation_status(member, cluster).await?;
    match force {
        true => check_quorum_is_ready(&nodes)?,
        false => check_rotation_finished(&nodes)?,
    }
    Ok(nodes)
}

/// Starts or finishes a rotation of the CA, or of the key of tokens.
pub(crate) async fn rotate(
    daemon: &Arc<dyn Daemon>,
    serial: Option<&str>,
    body: Body,
) -> Result<Value, RpcError> {
    let RotateOptions { finish, force, token_key } = read_json(body).await?;
    let now = Timestamp::now().as_second();
    if token_key {
        return rotate_token_key(&daemon.member().await?, finish, force, now).await;
    }
    let member = &daemon.member().await?;
    let records = &member.manager()?.with_quorum()?.records;
    let warning = if finish {
        let cluster = records.cluster().await?;
        let nodes = check_finish(member, &cluster, serial, force).await?;
        // Whoever had the former key may have had that of the sessions, too.
        end_sessions(&member.manager()?.store, None).await?;
        records.drop_former_ca(&cluster, now).await?;
        tracing::info!(
            "finished the rotation of the certificate authority: the former one is no longer trusted"
        );
        forced_finish_warning(&nodes)
    } else {
        records.replace_ca(now).await?;
        tracing::info!("started a rotation of the certificate authority");
        None
    };
    let cluster = records.cluster().await?;
    let mut response = describe(&cluster, &rotation_status(member, &cluster).await?)?;
    response.warning = warning.into();
    Ok(json!(response))
}

/// Replaces the key that signs tokens, or drops the former ones.
async fn rotate_token_key(
    member: &Member,
    finish: bool,
    force: bool,
    now: i64,
) -> Result<Value, RpcError> {
    let records = &member.manager()?.with_quorum()?.records;
    if finish {
        records.drop_former_token_keys(now, force).await?;
    } else {
        records.rotate_token_key(now).await?;
    }
    tracing::info!(finish, "rotated the key that signs the tokens of service accounts");
    Ok(json!(RotatedTokenKeys { token_keys: token_keys(member).await? }))
}

/// The keys that sign and verify tokens, the one that signs first.
async fn token_keys(member: &Member) -> Result<Vec<TokenKey>, RpcError> {
    let stored = member.manager()?.records.token_keys(Read::Linearizable).await?;
    let keys = stored.map(TokenKeys::load).transpose().map_err(|e| RpcError::internal(&e))?;
    let time = |seconds: i64| Timestamp::from_second(seconds).ok();
    let describe = |key: KeyDescription| TokenKey {
        id: key.id,
        created: time(key.created),
        replaced: key.replaced.and_then(time),
    };
    let keys = keys.map(|keys| keys.describe()).unwrap_or_default();
    Ok(keys.into_iter().map(describe).collect())
}

/// The nodes' progress during a rotation; empty if there is none.
async fn rotation_status(
    member: &Member,
    cluster: &ClusterRecord,
) -> Result<Vec<NodeRotation>, RpcError> {
    match cluster.former_ca {
        Some(_) => {
            let (records, this_node) = (&member.manager()?.records, member.membership.record());
            rotation::progress(records, cluster, &this_node, &member.context.tls).await
        }
        None => Ok(Vec::new()),
    }
}

/// The response to all requests of this file.
fn describe(cluster: &ClusterRecord, nodes: &[NodeRotation]) -> Result<AuthorityStatus, RpcError> {
    let former = cluster.former_ca.as_ref();
    let replaced_at = former.and_then(|former| Timestamp::from_second(former.replaced).ok());
    let former = former.map(|former| describe_ca(&former.ca)).transpose()?;
    Ok(AuthorityStatus {
        authority: describe_ca(&cluster.ca)?,
        former,
        replaced: replaced_at,
        nodes: nodes.iter().map(describe_node).collect(),
        ready: nodes.iter().all(|node| node.state == RotationState::Ready),
        ..AuthorityStatus::default()
    })
}

fn describe_node(node: &NodeRotation) -> RotatingNode {
    let state = variant_name(node.state);
    RotatingNode { name: node.name.clone(), role: node.role.to_string(), state }
}

fn describe_ca(ca: &CertificateAuthority) -> Result<Authority, RpcError> {
    let certificate_pem = ca.certificate_pem.clone();
    let der = certificates(&certificate_pem).map_err(|e| RpcError::internal(&e))?;
    let der = der.first().map_or(&[][..], |der| der.as_ref());
    let fingerprint = HEXLOWER.encode(&Sha256::digest(der));
    // To read the validity, only the certificate is needed.
    let (key_pem, ca_pem) = (String::new(), String::new());
    let credentials = NodeCredentials { certificate_pem, key_pem, ca_pem };
    let (_, expires) = credentials.validity().map_err(|e| RpcError::internal(&e))?;
    Ok(Authority { sha256: fingerprint, expires: Timestamp::from_second(expires).ok() })
}
