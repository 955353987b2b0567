//! Issues tokens of service accounts: for the subresource `token`, and for the nodes of pods.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_apiserver::Objects;
use pontoon_model::account_token;
use pontoon_model::object::Object;
use pontoon_model::resource::{NODES, PODS, SECRETS, SERVICE_ACCOUNTS};
use pontoon_model::status::Status;
use pontoon_tokens::{
    Claims, ISSUER, KubernetesClaims, LIFETIME_MAX, ObjectClaim, PodToken, PodTokenRequest,
};
use serde_json::Value;

use crate::authenticate::find;
use crate::driver_tokens;
use crate::server::ServerContext;

/// The object to which a token is to be bound.
#[derive(Debug, Default)]
pub(crate) struct BoundReference {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    /// Empty for any.
    pub uid: String,
}

/// The claims of a token for the service account, bound to this object. `node` is the name of the
/// client if it is a node: it gets only tokens of its pods.
pub(crate) async fn claims(
    objects: &Objects,
    (namespace, account): (&str, &str),
    bound_to: Option<&BoundReference>,
    node: Option<&str>,
) -> Result<KubernetesClaims, Status> {
    let refuse_node = |why: &str| Err(Status::forbidden(SERVICE_ACCOUNTS, account, why));
    let service_account = objects.get(SERVICE_ACCOUNTS, Some(namespace), account).await?;
    let mut claims = KubernetesClaims {
        namespace: namespace.to_owned(),
        service_account: claim(&service_account),
        ..KubernetesClaims::default()
    };
    let Some(reference) = bound_to else {
        return match node {
            Some(_) => refuse_node("node requested token not bound to a pod"),
            None => Ok(claims),
        };
    };
    let BoundReference { api_version, kind, name, uid } = reference;
    let resource = match (api_version.as_str(), kind.as_str()) {
        ("" | "v1", "Pod") => PODS,
        ("" | "v1", "Secret") => SECRETS,
        ("" | "v1", "Node") => NODES,
        _ => {
            return Err(Status::bad_request(format!(
                "cannot bind token to object of type {api_version}, Kind={kind}"
            )));
        }
    };
    if node.is_some() && resource != PODS {
        return refuse_node("node requested token not bound to a pod");
    }
    let object = objects.get(resource, Some(namespace), name).await?;
    if !uid.is_empty() && *uid != object.meta.uid {
        let why = format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been \
             deleted and then recreated"
        );
        return Err(Status::conflict(resource, name, &why));
    }
    if resource == PODS {
        if object.field("spec.serviceAccountName") != account {
            return Err(Status::bad_request(format!(
                "cannot bind token for serviceaccount \"{account}\" to pod running with different serviceaccount name."
            )));
        }
        if node.is_some_and(|node| object.field("spec.nodeName") != node) {
            return refuse_node(
                "node requested token bound to a pod scheduled on a different node",
            );
        }
        claims.node = node_of(objects, &object).await;
        claims.pod = Some(claim(&object));
    } else if resource == SECRETS {
        claims.secret = Some(claim(&object));
    } else {
        claims.node = Some(claim(&object));
    }
    Ok(claims)
}

fn claim(object: &Object) -> ObjectClaim {
    ObjectClaim { name: object.meta.name.clone(), uid: object.meta.uid.clone() }
}

/// The pod's node, without its uid if it does not exist; `None` if the pod has none yet.
async fn node_of(objects: &Objects, pod: &Object) -> Option<ObjectClaim> {
    let name = pod.field("spec.nodeName").into_owned();
    if name.is_empty() {
        return None;
    }
    let no_namespace = None;
    let uid = match objects.get_local(NODES, no_namespace, &name).await {
        Ok(node) => node.meta.uid.clone(),
        Err(_) => String::new(),
    };
    Some(ObjectClaim { name, uid })
}

/// A signed token.
pub(crate) struct IssuedToken {
    pub token: String,
    /// When it was issued, in seconds since the epoch.
    pub issued: i64,
    /// Its lifetime in seconds, which may be shorter than requested.
    pub seconds: i64,
}

/// Signs a token with these claims. Without audiences, it is for the API server.
pub(crate) fn sign(
    shared: &ServerContext,
    kubernetes: KubernetesClaims,
    audiences: Vec<String>,
    seconds: i64,
) -> Result<IssuedToken, Status> {
    let audiences = if audiences.is_empty() { vec![ISSUER.to_owned()] } else { audiences };
    let seconds = seconds.min(LIFETIME_MAX);
    let issued = Timestamp::now().as_second();
    let claims = Claims::new(kubernetes, audiences, issued, Some(seconds));
    let token = shared.tokens.keys()?.issue(claims);
    let token = token.map_err(|error| Status::unprocessable(error.to_string()))?;
    Ok(IssuedToken { token, issued, seconds })
}

/// Issues the token in a projected volume for the node on which the pod runs. Usually this member's
/// copy of the state suffices, so that the start of a pod does not wait for a quorum.
pub(crate) async fn issue_for_pod(
    shared: Arc<ServerContext>,
    node: String,
    request: PodTokenRequest,
) -> Result<PodToken, Status> {
    let PodTokenRequest { namespace, pod, uid, audience, seconds } = request;
    let (objects, in_namespace) = (&shared.objects, Some(namespace.as_str()));
    let refuse = |why: &str| Err(Status::forbidden(PODS, &pod, why));
    // The copy may also be from before the pod was bound to the node.
    let is_on_node = |found: &Object| found.meta.uid == uid && found.field("spec.nodeName") == node;
    let found = find(objects, PODS, in_namespace, &pod, is_on_node).await?;
    if !is_on_node(&found) {
        return refuse("it is not on this node");
    }
    let decoded = found.value_and_managed_fields();
    let (value, _) = decoded.map_err(|error| Status::internal(error.to_string()))?;
    let is_requested = |token: &Value| {
        token["audience"].as_str().unwrap_or_default() == audience
            && token["expirationSeconds"] == seconds
    };
    if !account_token::in_volumes(&value).any(is_requested)
        && !driver_tokens::is_requested(objects, &found, (&audience, seconds)).await?
    {
        return refuse("none of its volumes has such a token");
    }
    let account = found.field("spec.serviceAccountName");
    let account = find(objects, SERVICE_ACCOUNTS, in_namespace, &account, |_| true).await?;
    let claims = KubernetesClaims {
        node: node_of(objects, &found).await,
        pod: Some(claim(&found)),
        secret: None,
        service_account: claim(&account),
        namespace,
    };
    // As in Kubernetes, the token that every pod gets stays valid after the node has renewed it,
    // because some programs read it only once.
    let is_automatic = audience.is_empty() && seconds == account_token::SECONDS;
    let lifetime = if is_automatic { LIFETIME_MAX } else { seconds };
    let audiences = Some(audience).filter(|audience| !audience.is_empty()).into_iter().collect();
    let issued = sign(&shared, claims, audiences, lifetime)?;
    Ok(PodToken { token: issued.token, seconds: seconds.min(issued.seconds) })
}
