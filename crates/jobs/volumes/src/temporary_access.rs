//! Gives a node what one job needs of the backups, and no more.
//!
//! The manager sends `POST borrow` to the node, and keeps that request open for the time of the
//! job. The node's questions come in the response, and the signed requests go in the body. So a
//! manager serves nothing to nodes that have no job, and temporary access ends with its connection.
//! The files of a directory target go through that connection too, so workers needn't mount it.

use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use hyper::body::Incoming;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::tags;
use pontoon_data_wire::signing::{incoming, keep_alive, outgoing};
use pontoon_restic::{
    Client, Lender, Purpose, Question, Reply, Repository, Target, split_snapshot_id,
};
use pontoon_store::Read;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::coordinator::{VolumeCoordinator, new_operation};

/// How many questions of one job a manager answers at a time, and how many replies can wait.
const QUESTIONS_ANSWERED: usize = 8;
/// The first protocol in which a node can reach a directory through a manager.
const LENT_DIRECTORY_PROTOCOL: u32 = 11;

/// Access of one node to one repository. It ends when this is dropped.
pub struct TemporaryAccess {
    /// What the node gets.
    pub repository: Repository,
    /// `None` if the node needs no signatures.
    pub lender: Option<Arc<Lender>>,
    _signing: Option<AbortOnDropHandle<()>>,
}

impl TemporaryAccess {
    /// Access that gives the node all that `repository` has.
    #[must_use]
    pub fn unsigned(repository: Repository) -> Self {
        Self { repository, lender: None, _signing: None }
    }
}

/// Gives nodes temporary access to backups.
#[derive(Clone, Copy)]
pub struct AccessIssuer<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> AccessIssuer<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Lets a node read the repository that has a snapshot.
    ///
    /// # Errors
    /// When the target or the node does not answer.
    pub async fn lend_snapshot(
        self,
        node: &str,
        target: &Repository,
        snapshot: &str,
    ) -> Result<TemporaryAccess, RpcError> {
        if !target.is_root {
            return Ok(TemporaryAccess::unsigned(target.clone()));
        }
        let (_, Some(name)) = split_snapshot_id(snapshot) else {
            return Err(RpcError::conflict(format!(
                "nodes are not allowed to read the snapshot {snapshot:.8}, because its repository \
                 also holds the cluster state; restore the snapshot with restic"
            )));
        };

        let nested = Client::new(target.clone()).open_nested(name).await;
        let nested = nested.map_err(|error| RpcError::unavailable(error.message))?;
        self.lend(node, &nested, Purpose::Restore).await
    }

    /// Whether a node reads and writes the nested repositories of a directory target by itself.
    /// Managers do, because they have the directory and the password anyway.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn mounts_directory(self, node: &str) -> Result<bool, RpcError> {
        let records = self.coordinator.records.nodes(Read::Local).await?;
        let is_manager = records.iter().any(|it| it.name == node && it.role == NodeRole::Manager);
        let members = self.coordinator.gossip_members.borrow();
        let member = members.iter().find(|member| member.name == node);
        Ok(is_manager || member.is_some_and(|it| tags::protocol(it) < LENT_DIRECTORY_PROTOCOL))
    }

    /// Lends a nested repository to a node.
    ///
    /// # Errors
    /// When the node does not answer.
    pub async fn lend(
        self,
        node: &str,
        nested: &Repository,
        purpose: Purpose,
    ) -> Result<TemporaryAccess, RpcError> {
        if matches!(nested.target, Target::Directory(_)) && self.mounts_directory(node).await? {
            return Ok(TemporaryAccess::unsigned(nested.for_borrower(None)));
        }
        let lender = Lender::new(nested, purpose).map_err(|it| RpcError::conflict(it.message))?;
        let lender = Arc::new(lender);

        let id = new_operation();
        let (replies, body) = outgoing::<Reply>(QUESTIONS_ANSWERED);
        let response =
            self.coordinator.send(node, &format!("borrow?{id}"), body.into_body()).await?;
        let signing = answer(response.into_body(), Arc::clone(&lender), replies);
        Ok(TemporaryAccess {
            repository: nested.for_borrower(Some(id)),
            lender: Some(lender),
            _signing: Some(AbortOnDropHandle::new(tokio::spawn(signing.boxed()))),
        })
    }
}

async fn answer(questions: Incoming, lender: Arc<Lender>, replies: mpsc::Sender<Option<Reply>>) {
    let (lender, replies) = (&*lender, &replies);
    let answering = incoming::<Question>(questions)
        .for_each_concurrent(QUESTIONS_ANSWERED, |question| async move {
            drop(replies.send(Some(question.put_to(lender).await)).await)
        });
    tokio::select! {
        () = answering => {}
        () = keep_alive(replies) => {}
    }
}
