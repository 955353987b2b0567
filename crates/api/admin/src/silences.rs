//! Silences, on managers. They mute channels, so the permissions on Secrets decide.

use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::services::alerts::{ListedSilence, NewSilence, Silence, SilenceList};
use pontoon_cluster::rpc::RpcError;
use pontoon_index::problem::Subject;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::{PODS, SECRETS};
use pontoon_notify::records::Records;
use pontoon_notify::silence::covers;
use serde_json::{Value, json};

use crate::caller::Caller;
use crate::history::response;

const SECONDS_MAX: u32 = 365 * 86_400;
const TEXT_BYTES_MAX: usize = 256;

/// The silences of the namespaces whose apps the user sees, each with the problems that it covers.
pub(crate) async fn list(caller: Caller<'_>) -> Result<Value, RpcError> {
    let mut all = Records::new(&caller.manager.store).silences(caller.manager.best_read()).await?;
    all.retain(|it| caller.may("list", PODS, it.namespace.as_deref().unwrap_or_default()));
    let problems = if all.is_empty() { None } else { caller.manager.problems().await };
    let mut problems = problems.unwrap_or_default();
    problems.retain(|problem| caller.may_see(&problem.subject, &problem.needs));

    // A namespace's silence doesn't mute the cluster's channels.
    let has_cluster_channels = caller.may("update", SECRETS, NAMESPACE_SYSTEM);
    let now = Timestamp::now();
    let describe = |silence: Silence| {
        let applies = silence.is_of_cluster || !has_cluster_channels;
        let subjects = problems.iter().map(|problem| &problem.subject);
        let covered = subjects.filter(|subject| applies && covers(&silence, subject, now));
        let problems = covered.cloned().map(response::subject).collect();
        ListedSilence { silence, problems, warning: None }
    };
    Ok(json!(SilenceList { silences: all.into_iter().map(describe).collect() }))
}

/// Begins, replaces or ends a silence.
pub(crate) async fn set(caller: Caller<'_>, new: NewSilence) -> Result<Value, RpcError> {
    let [namespace, name, comment] =
        [new.namespace, new.name, new.comment].map(|it| it.filter(|it| !it.is_empty()));
    caller.require("update", SECRETS, namespace.as_deref().unwrap_or(NAMESPACE_SYSTEM))?;
    if new.seconds > SECONDS_MAX {
        return Err(RpcError::bad_request("a silence can't last longer than 365d"));
    }
    if [&namespace, &name, &comment].into_iter().flatten().any(|text| text.len() > TEXT_BYTES_MAX) {
        return Err(RpcError::bad_request(format!(
            "a name or comment can have at most {TEXT_BYTES_MAX} bytes"
        )));
    }

    let silence = Silence {
        since: Timestamp::now(),
        until: Timestamp::now() + SignedDuration::from_secs(new.seconds.into()),
        comment: comment.unwrap_or_default(),
        user: caller.user.user.clone(),
        is_of_cluster: caller.may("update", SECRETS, NAMESPACE_SYSTEM),
        namespace,
        name,
    };
    let had_one =
        Records::new(&caller.manager.with_quorum()?.store).set_silence(silence.clone()).await?;
    if new.seconds == 0 && !had_one {
        return Err(RpcError::not_found(
            "silence not found, or you don't have permission to end it. If `pontoon notify ls` \
             shows the silence in a namespace, add -n NAMESPACE",
        ));
    }
    let warning = if new.seconds == 0 { None } else { warn_if_unmatched(caller, &silence).await };
    Ok(json!(ListedSilence { silence, problems: Vec::new(), warning }))
}

/// Such a silence is kept, since its subject may be about to be deployed.
async fn warn_if_unmatched(caller: Caller<'_>, silence: &Silence) -> Option<String> {
    let name = silence.name.as_ref()?;
    let is_covered =
        |subject: &Subject| covers(silence, subject, silence.since) && caller.may_see(subject, &[]);
    let is_matched = caller.manager.index.has_subject(is_covered).await?;
    let place = silence.namespace.as_ref().map(|name| format!(" in {name}")).unwrap_or_default();
    (!is_matched).then(|| {
        format!(
            "the silence matches nothing yet: no app, stack, host, volume or node{place} is called \
             {name:?}"
        )
    })
}
