//! The node's side of temporary access: a manager signs this node's requests to the backup target
//! for as long as it keeps `POST borrow` open. Both sides use the same streams of JSON lines.

use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use http::Response;
use hyper::body::Incoming;
use pontoon_data_wire::signing::{incoming, keep_alive, outgoing};
use pontoon_http::Body;
use pontoon_restic::{Client, Question, RemoteSigner, Repository};

use crate::local::LocalVolumes;

/// How many questions of one job can wait for the manager.
const QUESTIONS_QUEUED: usize = 256;

impl LocalVolumes {
    /// A client for a repository that a manager has sent.
    pub fn backup_client(&self, repository: Repository) -> Client {
        let signer =
            repository.access_id.as_ref().and_then(|id| self.signers.lock().get(id)?.upgrade());
        match signer {
            Some(signer) => Client::new(repository).signed_by(signer),
            None => Client::new(repository),
        }
    }

    /// Keeps the way to a lender open until the manager disconnects.
    pub(crate) fn serve_borrow(&self, id: &str, replies: Incoming) -> Response<Body> {
        let (questions, response) = outgoing::<Question>(QUESTIONS_QUEUED);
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
