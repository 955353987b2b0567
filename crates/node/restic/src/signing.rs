//! Access to one repository for a computer that has no keys to its bucket, or lacks its directory.
//!
//! The *borrower* names each [`Action`] that it wants. The [`Lender`](crate::Lender), which has the
//! keys, builds the request and signs it, and the borrower sends it. So data goes straight to the
//! bucket. A lender reads and writes a directory itself. These types travel between versions of Pontoon.

pub(crate) mod rules;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::error::{Error, Result};
use crate::storage::Listed;

/// The most bytes of a file in one [`Action`] or [`Permit`].
pub(crate) const PIECE_BYTES: u64 = 1 << 20;

/// Why a borrower's access has ended early.
pub(crate) const CONNECTION_LOST: &str = "the node lost its connection to the manager";

/// What a borrower wants to do. Paths are relative to the repository.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// `page` is the continuation token of the page before.
    List {
        directory: String,
        page: Option<String>,
    },
    Read {
        path: String,
    },
    /// `md5` is the value of the header `Content-MD5`.
    Write {
        path: String,
        md5: String,
    },
    Remove {
        path: String,
    },
    /// Has the lender write a snapshot with the tree of this one, a whole file in base64.
    Publish {
        snapshot: String,
    },
    /// Lists the files of a directory target whose paths sort after `after`.
    ListFiles {
        directory: String,
        after: Option<String>,
    },
    /// Reads a piece of a file in a directory target.
    Download {
        path: String,
        offset: u64,
        length: u64,
    },
    /// Sends the next piece of a file to a directory target, in base64.
    Upload {
        path: String,
        offset: u64,
        content: String,
        is_last: bool,
    },
}

/// The answer to an [`Action`] that is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Permit {
    /// The request to send. Servers accept a signature for 15 minutes.
    Signed { url: String, headers: BTreeMap<String, String> },
    /// The lender has done it, so nothing is left to send.
    Written,
    /// A page of a listing.
    Files { files: Vec<Listed>, is_last: bool },
    /// A piece of a file in base64; `None` if the file is missing.
    Content(Option<String>),
}

/// A lender, or the way to a lender.
pub trait Signer: Send + Sync {
    fn permit(&self, action: Action) -> BoxFuture<'_, Result<Permit>>;
}

/// An action on its way to the lender.
#[derive(Debug, Serialize, Deserialize)]
pub struct Question {
    number: u64,
    action: Action,
}

/// The lender's answer to a [`Question`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Reply {
    number: u64,
    permit: Result<Permit>,
}

impl Question {
    pub async fn put_to(self, signer: &dyn Signer) -> Reply {
        Reply { number: self.number, permit: signer.permit(self.action).await }
    }
}

type Waiting = HashMap<u64, oneshot::Sender<Result<Permit>>>;

/// A signer at the other end of a connection. Replies can come in any order.
pub struct RemoteSigner {
    send: Box<dyn Fn(Question) -> bool + Send + Sync>,
    next_number: AtomicU64,
    /// `None` once the connection has ended.
    waiting: Mutex<Option<Waiting>>,
}

impl RemoteSigner {
    /// `send` returns whether the connection has taken the question.
    pub fn new(send: impl Fn(Question) -> bool + Send + Sync + 'static) -> Self {
        let waiting = Mutex::new(Some(Waiting::new()));
        Self { send: Box::new(send), next_number: AtomicU64::new(0), waiting }
    }

    pub fn receive(&self, reply: Reply) {
        let asker = self.waiting.lock().as_mut().and_then(|waiting| waiting.remove(&reply.number));
        asker.and_then(|asker| asker.send(reply.permit).ok());
    }

    /// Fails all open and later questions.
    pub fn close(&self) {
        self.waiting.lock().take();
    }
}

impl Signer for RemoteSigner {
    fn permit(&self, action: Action) -> BoxFuture<'_, Result<Permit>> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let (asker, reply) = oneshot::channel();
        self.waiting.lock().as_mut().and_then(|waiting| waiting.insert(number, asker));
        if !(self.send)(Question { number, action }) {
            self.close();
        }

        let gone = |_| Error::crashed(CONNECTION_LOST);
        Box::pin(async move { reply.await.map_err(gone)? })
    }
}
