//! Gives a node what one job needs of the backups, and no more.
//!
//! The manager sends `POST borrow` to the node, and keeps that request open for the time of the
//! job. The node's questions come in the response, and the signed requests go in the body. So a
//! manager serves nothing to nodes that have no job, and a loan ends with its connection.

use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use http::Response;
use hyper::body::Incoming;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::lines::{self, JsonLines, KEEPALIVE_INTERVAL};
use pontoon_cluster::tags;
use pontoon_http::Body;
use pontoon_model::stack::STACK_SECRETS_PROTOCOL;
use pontoon_restic::{
    Client, Lender, Purpose, Question, RemoteSigner, Reply, Repository, split_snapshot_id,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::coordinator::{VolumeCoordinator, new_operation};
use crate::local::LocalVolumes;

/// How many questions of one job a manager answers at a time, and how many can wait for that.
const QUESTIONS_ANSWERED: usize = 8;
const QUESTIONS_QUEUED: usize = 256;

/// Access of one node to one repository. It ends when this is dropped.
pub struct Loan {
    /// What the node gets.
    pub repository: Repository,
    /// `None` if the node needs no signatures.
    pub lender: Option<Arc<Lender>>,
    _signing: Option<AbortOnDropHandle<()>>,
}

impl Loan {
    /// A loan that gives the node all that `repository` has.
    #[must_use]
    pub fn unsigned(repository: Repository) -> Self {
        Self { repository, lender: None, _signing: None }
    }
}

impl VolumeCoordinator {
    /// Whether a node has a version that can borrow a repository.
    #[must_use]
    pub fn can_borrow(&self, node: &str) -> bool {
        let members = self.gossip_members.borrow();
        let member = members.iter().find(|member| member.name == node);
        member.is_none_or(|member| tags::protocol(member) >= STACK_SECRETS_PROTOCOL)
    }

    /// Lets a node read the repository that has a snapshot.
    ///
    /// # Errors
    /// When the target or the node does not answer.
    pub async fn lend_snapshot(
        &self,
        node: &str,
        target: &Repository,
        snapshot: &str,
    ) -> Result<Loan, RpcError> {
        if !target.is_root {
            return Ok(Loan::unsigned(target.clone()));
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

    /// Lends a nested repository to a node.
    ///
    /// # Errors
    /// When the node does not answer, or is too old.
    pub async fn lend(
        &self,
        node: &str,
        nested: &Repository,
        purpose: Purpose,
    ) -> Result<Loan, RpcError> {
        if !self.can_borrow(node) {
            return Err(RpcError::conflict(format!(
                "node {node} runs an older version that can't access backups without the bucket's \
                 credentials; see `pontoon upgrade`"
            )));
        }
        let lender =
            Lender::new(nested, purpose).map_err(|error| RpcError::conflict(error.message));
        let Some(lender) = lender?.map(Arc::new) else {
            return Ok(Loan::unsigned(nested.for_borrower(None)));
        };

        let (id, (replies, body)) = (new_operation(), outgoing::<Reply>());
        let response = self.send(node, &format!("borrow?{id}"), body.into_body()).await?;
        let signing = answer(response.into_body(), Arc::clone(&lender), replies);
        Ok(Loan {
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

impl LocalVolumes {
    /// A client for a repository that a manager has sent.
    pub fn backup_client(&self, repository: Repository) -> Client {
        let signer = repository.loan.as_ref().and_then(|id| self.signers.lock().get(id)?.upgrade());
        match signer {
            Some(signer) => Client::new(repository).signed_by(signer),
            None => Client::new(repository),
        }
    }

    /// Keeps the way to a lender open until the manager disconnects.
    pub(crate) fn serve_borrow(&self, id: &str, replies: Incoming) -> Response<Body> {
        let (questions, response) = outgoing::<Question>();
        let sender = questions.clone();
        let signer = RemoteSigner::new(move |question| sender.try_send(Some(question)).is_ok());
        let signer = Arc::new(signer);

        let mut signers = self.signers.lock();
        signers.retain(|_, signer| signer.strong_count() > 0);
        signers.insert(id.to_owned(), Arc::downgrade(&signer));

        let stop = self.stop.clone();
        let serving = async move {
            let receiving = incoming(replies).map(|reply| signer.receive(reply)).count();
            tokio::select! {
                _ = receiving => {}
                () = keep_alive(&questions) => {}
                () = stop.cancelled() => {}
            }
            signer.close();
        };
        tokio::spawn(serving.boxed());
        response
    }
}

/// A stream of lines, in which `None` is a keepalive.
fn outgoing<T: Serialize + Send + 'static>() -> (mpsc::Sender<Option<T>>, Response<Body>) {
    let (sender, receiver) = mpsc::channel(QUESTIONS_QUEUED);
    (sender, lines::stream_response(receiver, std::future::pending()))
}

fn incoming<T: DeserializeOwned>(body: Incoming) -> impl futures::Stream<Item = T> {
    let next = |mut lines: JsonLines| async move {
        let line = lines.next::<Option<T>>().await.ok()??;
        Some((line, lines))
    };
    futures::stream::unfold(JsonLines::new(body), next).filter_map(std::future::ready)
}

async fn keep_alive<T>(sender: &mpsc::Sender<Option<T>>) {
    while sender.send(None).await.is_ok() {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
    }
}
