//! What another user may run while the story's command is under way. None of these commands is
//! forced, so none of them agrees to a loss of data.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Taint};
use pontoon_apiserver::DeleteOptions;
use pontoon_data_wire::ClaimName;
use pontoon_model::names::TAINT_DRAINED;
use pontoon_model::resource::STACKS;
use pontoon_volumes::Claims;
use tokio::time::sleep;

use crate::cluster::NODES;
use crate::system::random;
use crate::user::{NAMESPACE, STACK, User};

const DRAIN_MILLISECONDS_MAX: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SecondCommand {
    /// `pontoon stack rm`. Afterwards, the user prunes and deploys the stack again.
    RemoveStack,
    /// `pontoon volume rm` for every volume.
    RemoveVolumes,
    /// `docker volume prune --all` on every node that is on.
    Prune,
    /// `pontoon deploy` with the same files.
    Deploy,
    /// Drains a node, and makes it active again after a while.
    Drain,
}

impl User {
    /// The command may be refused or fail.
    pub(crate) async fn run_second_command(&self, command: SecondCommand) {
        match command {
            SecondCommand::RemoveStack => {
                let options = DeleteOptions::default();
                let result = self.objects().delete(STACKS, Some(NAMESPACE), STACK, &options).await;
                tracing::info!(error = ?result.err(), "stack rm");
            }
            SecondCommand::RemoveVolumes => self.remove_volumes().await,
            SecondCommand::Prune => {
                let nodes = Vec::from_iter(self.cluster.power.lock().keys().copied());
                for node in nodes {
                    self.cluster.prune(node).await;
                }
            }
            SecondCommand::Deploy => {
                let result = self.deploy_again().await;
                tracing::info!(error = ?result.err(), "deploy");
            }
            SecondCommand::Drain => {
                let node = NODES[usize::from(random().is_multiple_of(2))];
                self.set_drained(node, true).await;
                sleep(Duration::from_millis(random() % DRAIN_MILLISECONDS_MAX)).await;
                self.set_drained(node, false).await;
            }
        }
    }

    async fn remove_volumes(&self) {
        let names: Vec<String> = {
            let cache = self.volumes().view.read();
            let claims = cache.list::<PersistentVolumeClaim>(Some(NAMESPACE));
            claims.filter_map(|claim| claim.metadata.name.clone()).collect()
        };
        for name in names {
            let claim = ClaimName { namespace: NAMESPACE.to_owned(), name };
            let result = Claims::new(self.volumes()).remove(&claim, false).await;
            tracing::info!(%claim, error = ?result.err(), "volume rm");
        }
    }

    /// Writes what `docker node update --availability` writes.
    async fn set_drained(&self, name: &str, is_drained: bool) {
        tracing::info!(node = name, is_drained, "drain");
        let write = async || {
            let mut node: Node = self.objects().get_as(None, name).await.unwrap();
            let spec = node.spec.get_or_insert_default();
            spec.unschedulable = is_drained.then_some(true);
            let taints = spec.taints.get_or_insert_default();
            taints.retain(|taint| taint.key != TAINT_DRAINED);
            taints.extend(is_drained.then(|| Taint {
                key: TAINT_DRAINED.to_owned(),
                effect: "NoExecute".to_owned(),
                ..Taint::default()
            }));
            self.objects().update_as(&node).await.ok()
        };
        self.wait_for("the node is written", write).await;
    }
}
