//! The borrower's side of a loan: a manager signs this node's requests to the backup target for
//! as long as it keeps `POST borrow` open. Both sides use the same streams of JSON lines.

use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use http::Response;
use hyper::body::Incoming;
use pontoon_cluster::rpc::lines::{self, JsonLines, KEEPALIVE_INTERVAL};
use pontoon_http::Body;
use pontoon_restic::{Client, Question, RemoteSigner, Repository};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::local::LocalVolumes;

/// How many questions of one job can wait for the manager.
const QUESTIONS_QUEUED: usize = 256;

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
pub fn outgoing<T: Serialize + Send + 'static>() -> (mpsc::Sender<Option<T>>, Response<Body>) {
    let (sender, receiver) = mpsc::channel(QUESTIONS_QUEUED);
    (sender, lines::stream_response(receiver, std::future::pending()))
}

/// Reads the lines of an [`outgoing`] stream, without its keepalives.
pub fn incoming<T: DeserializeOwned>(body: Incoming) -> impl futures::Stream<Item = T> {
    let next = |mut lines: JsonLines| async move {
        let line = lines.next::<Option<T>>().await.ok()??;
        Some((line, lines))
    };
    futures::stream::unfold(JsonLines::new(body), next).filter_map(std::future::ready)
}

/// Sends keepalives until the receiver is gone.
pub async fn keep_alive<T>(sender: &mpsc::Sender<Option<T>>) {
    while sender.send(None).await.is_ok() {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
    }
}
