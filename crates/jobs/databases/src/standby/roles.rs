//! Asks the pair's controller for another primary, and waits for it.

use std::time::Duration;

use jiff::Timestamp;
use pontoon_admin_types::databases::StandbyState;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::volumes_named_by;
use pontoon_model::names::ANNOTATION_RESTORED_AT;
use pontoon_model::postgres_pair::{PostgresPair, Request};
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use pontoon_volumes::LostNodes;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::wait::POLL_INTERVAL;
use crate::pair::PairState;
use crate::run::Attempt;
use crate::servers::pair_name;
use crate::steps::Outdated;
use crate::text;

/// How long the servers may take. A standby replays all of its WAL before it is promoted.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(300);

/// Says what to request of a pair. `None` if that has already happened.
type NextRequest<'r> = dyn Fn(&PairState) -> Result<Option<Request>, RpcError> + Sync + 'r;

impl Attempt<'_> {
    pub(super) async fn switch_over(&self, node: &str) -> Result<String, RpcError> {
        self.report(format!("switching over to node {node}"));
        let next = |state: &PairState| match state.state() {
            _ if state.primary_node() == node => Ok(None),
            StandbyState::Switching => Ok(None),
            StandbyState::Ready => Ok(Some(Request::Switchover { node: node.to_owned() })),
            _ => Err(RpcError::from(Outdated)),
        };
        let state = self.change_primary(&next).await?;

        let service = self.service();
        if state.primary_node() != node {
            return Err(RpcError::conflict(format!(
                "the standby couldn't take over, so the primary of {service} stays on node {}; no \
                 commit was lost; see `pontoon db ls`, and try again",
                state.primary_node()
            )));
        }
        Ok(format!(
            "The primary of {service} is now on node {node}, and its standby on node {}.",
            state.standby_node()
        ))
    }

    /// `term` is that of the primary which the user has given up.
    pub(super) async fn force(&self, node: &str, term: u64) -> Result<String, RpcError> {
        self.report(format!("promoting the server on node {node}"));
        let next = |state: &PairState| {
            if state.is_stuck() && state.term() == term && state.pair.can_be_forced(node) {
                return Ok(Some(Request::Force { node: node.to_owned() }));
            }
            let is_done =
                state.primary_node() == node && (state.term() != term || !state.is_stuck());
            if is_done { Ok(None) } else { Err(RpcError::from(Outdated)) }
        };
        let before = self.stored_pair().await?;
        if next(&before)?.is_some() {
            Box::pin(self.mark_restored(&before.pair)).await?;
        }
        let state = self.change_primary(&next).await?;
        if state.primary_node() != node {
            return Err(Outdated.into());
        }
        let (service, other) = (self.service(), state.standby_node());
        let next = match LostNodes::new(&self.host.stacks.volumes).is_off(other) {
            true => format!(
                "If node {other} comes back, run `pontoon node activate {other}`, and it gets a \
                 new standby. Otherwise run {}, and add a standby elsewhere.",
                text::command("standby rm", service, &self.stack)
            ),
            false => format!("Node {other} gets a new standby."),
        };
        Ok(format!("The primary of {service} is now on node {node}. {next}"))
    }

    /// The commits that a forced choice gives up may be archived. Like restored data, the remaining
    /// copy therefore begins a recovery window of its own, and the times before it stay as they were.
    pub(super) async fn mark_restored(&self, pair: &PostgresPair) -> Result<(), RpcError> {
        let volumes = {
            let cache = self.host.stacks.view.read();
            pair.seats().map(|seat| volumes_named_by(&cache, pair, seat)).concat()
        };
        let annotations = json!({ANNOTATION_RESTORED_AT: Timestamp::now()});
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let options = WriteOptions::default();
        let objects = &self.host.stacks.objects;
        for volume in volumes {
            let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
            let Some(name) = claim.and_then(|claim| claim.name.as_deref()) else { continue };
            let namespace = Some(self.stack.namespace.as_str());
            let claims = PERSISTENT_VOLUME_CLAIMS;
            let patching =
                objects.patch(claims, namespace, name, &patch, WrittenPart::None, &options);
            match Box::pin(patching).await {
                Err(status) if !status.is_not_found() => return Err(status.into()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Changes the status of the stored pair, and returns the result.
    pub(super) async fn edit_pair(
        &self,
        edit: &(dyn Fn(&mut PostgresPair) + Sync),
    ) -> Result<PairState, RpcError> {
        loop {
            let mut state = self.stored_pair().await?;
            edit(&mut state.pair);
            match Box::pin(self.host.stacks.objects.update_status_as(&state.pair)).await {
                Err(status) if status.is_conflict() => sleep(POLL_INTERVAL).await,
                result => return Ok(self.host.state_of(result?)),
            }
        }
    }

    /// Returns the pair once a primary accepts clients again.
    async fn change_primary(&self, next: &NextRequest<'_>) -> Result<PairState, RpcError> {
        let change = async {
            self.request(next).await?;
            loop {
                let state = self.stored_pair().await?;
                if !state.pair.is_switching() && state.is_serving() {
                    return Ok(state);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(SWITCH_TIMEOUT, Box::pin(change)).await.unwrap_or_else(|_| {
            Err(RpcError::conflict(format!(
                "no server of {} accepts clients yet; see `pontoon db ls`",
                self.service()
            )))
        })
    }

    /// The request is only stored in the version of the pair for which it was chosen.
    async fn request(&self, next: &NextRequest<'_>) -> Result<(), RpcError> {
        loop {
            let mut state = self.stored_pair().await?;
            let Some(request) = next(&state)? else { return Ok(()) };
            state.pair.status.request = Some(request);
            match Box::pin(self.host.stacks.objects.update_status_as(&state.pair)).await {
                Err(status) if status.is_conflict() => sleep(POLL_INTERVAL).await,
                result => return Ok(result.map(drop)?),
            }
        }
    }

    /// Unlike the manager's view, the store already has this operation's request.
    async fn stored_pair(&self) -> Result<PairState, RpcError> {
        let name = pair_name(&self.stack, self.service());
        let objects = &self.host.stacks.objects;
        let pair = objects.get_as::<PostgresPair>(Some(&self.stack.namespace), &name);
        Ok(self.host.state_of(Box::pin(pair).await?))
    }
}
