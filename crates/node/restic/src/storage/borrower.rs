//! Replaces the requests of `object_store` by those that a lender has signed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use http::request::Parts;
use parking_lot::Mutex;
use reqwest::Url;

use super::signature::md5_of;
use crate::error::{Error, Result};
use crate::layout::Kind;
use crate::signing::{Action, Permit, Signer};
use crate::target::Bucket;

/// For how long a signature is used again, and how many for reads are kept.
const REUSE_TIME: Duration = Duration::from_mins(5);
const READS_MAX: usize = 1024;

pub(super) struct Borrower {
    signer: Arc<dyn Signer>,
    /// How many segments of a URL's path lead to the repository.
    depth: usize,
    /// A restore reads many ranges of one pack.
    permits: Mutex<HashMap<Action, (Permit, Instant)>>,
}

impl Borrower {
    pub(super) fn new(signer: Arc<dyn Signer>, bucket: &Bucket) -> Self {
        let depth = 1 + bucket.prefix.split_terminator('/').count();
        Self { signer, depth, permits: Mutex::default() }
    }

    pub(super) async fn permit(&self, head: &Parts, content: &[u8]) -> Result<Permit> {
        let action = self.action_of(head, content)?;
        match &action {
            Action::Read { .. } | Action::Remove { .. } => return self.reusable(action).await,
            // A job that is cancelled has lost its lender, and must still release its lock.
            Action::Write { path, .. } if Kind::Lock.id_in(path).is_some() => {
                self.reusable(Action::Remove { path: path.clone() }).await?;
            }
            _ => {}
        }
        self.signer.permit(action).await
    }

    async fn reusable(&self, action: Action) -> Result<Permit> {
        let kept = self.permits.lock().get(&action).cloned();
        if let Some((permit, _)) = kept.filter(|(_, signed)| signed.elapsed() < REUSE_TIME) {
            return Ok(permit);
        }

        let permit = self.signer.permit(action.clone()).await?;
        let mut permits = self.permits.lock();
        if permits.len() >= READS_MAX {
            permits.retain(|action, (_, signed)| {
                matches!(action, Action::Remove { .. }) && signed.elapsed() < REUSE_TIME
            });
        }
        permits.insert(action, (permit.clone(), Instant::now()));
        Ok(permit)
    }

    fn action_of(&self, head: &Parts, content: &[u8]) -> Result<Action> {
        let url = Url::parse(&head.uri.to_string()).map_err(Error::crashed)?;
        let mut query: HashMap<String, String> = url.query_pairs().into_owned().collect();
        if let Some(prefix) = query.remove("prefix") {
            let directory = prefix.rsplit_terminator('/').next().unwrap_or_default().to_owned();
            return Ok(Action::List { directory, page: query.remove("continuation-token") });
        }

        let path = Vec::from_iter(url.path().split('/').skip(1 + self.depth)).join("/");
        Ok(match head.method {
            Method::PUT if Kind::Snapshot.id_in(&path).is_some() => {
                Action::Publish { snapshot: BASE64_STANDARD.encode(content) }
            }
            Method::PUT => Action::Write { path, md5: md5_of(content) },
            Method::DELETE => Action::Remove { path },
            _ => Action::Read { path },
        })
    }
}
