//! Keeps a write of a custom object to one definition. The chain prunes by the schema that it began
//! with, so under a newer one it would drop the stored fields that only the newer one declares.

use std::borrow::Cow;

use pontoon_model::resource::Resource;
use pontoon_model::status::Status;

use crate::error::redefined;
use crate::objects::Objects;

/// How often a write begins, if the definition changes each time.
const ATTEMPTS: usize = 8;

impl Objects {
    /// The same objects, with their storage pinned to the present definition of a custom kind.
    pub(crate) async fn pinned(
        &self,
        resource: &'static Resource,
    ) -> Result<Cow<'_, Self>, Status> {
        if resource.stored_as.is_none() {
            return Ok(Cow::Borrowed(self));
        }
        let mut pinned = self.clone();
        pinned.storage = self.storage.pinned(resource).await?;
        Ok(Cow::Owned(pinned))
    }

    /// Runs a write with [`Objects::pinned`], and again from its start if the definition changes.
    pub(crate) async fn under_one_definition<'a, B: Clone, T, F>(
        &'a self,
        resource: &'static Resource,
        body: B,
        write: impl Fn(Cow<'a, Self>, B) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        if resource.stored_as.is_none() {
            return write(Cow::Borrowed(self), body).await;
        }
        let warnings = self.caller.client().map(|client| (client, client.notes().warnings.len()));
        for _ in 0..ATTEMPTS {
            let objects = Box::pin(self.pinned(resource)).await?;
            match write(objects, body.clone()).await {
                Err(status) if status == redefined() => {}
                result => return result,
            }
            // A field that was unknown may be known now.
            if let Some((client, count)) = warnings {
                client.keep_warnings(count);
            }
        }
        Err(redefined())
    }
}
