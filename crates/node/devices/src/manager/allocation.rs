//! Gets the devices for one start of a container.

use std::io;
use std::sync::Arc;

use thiserror::Error;
use tracing::warn;

use super::{DeviceManager, Resource};
use crate::api::Answer;
use crate::grant::Grant;
use crate::ledger::{Candidates, Holder};
use crate::plugin::PluginClient;

/// Why a container cannot have its devices now. A later attempt may succeed.
#[derive(Debug, Error)]
pub enum DeviceError {
    #[error("waiting for the device plugin of {0}; check that its pod runs on this node")]
    NoPlugin(String),
    #[error("waiting for {count} of {resource}: the node has {found} that are healthy and free")]
    TooFew { resource: String, count: usize, found: usize },
    #[error("the device plugin of {resource}: {why}")]
    Plugin { resource: String, why: String },
    #[error("cannot record the pod's devices: {0}")]
    Record(#[from] io::Error),
}

/// A container's wish for devices of one resource.
#[derive(Clone, Copy)]
struct Wish<'a> {
    holder: Holder<'a>,
    resource: &'a str,
    count: usize,
}

impl Wish<'_> {
    fn no_plugin(self) -> DeviceError {
        DeviceError::NoPlugin(self.resource.to_owned())
    }
}

/// How a wish can be met.
enum Source {
    /// No plugin has had the resource, so an administrator has added it to the node.
    Nothing,
    /// The plugin is away, but has said what the container needs.
    Remembered(Grant),
    Plugin(PluginClient, Candidates),
}

/// The devices that a container holds, and the plugin's answer if it has given one.
type Held = (Vec<String>, Option<Arc<Answer>>);

impl DeviceManager {
    /// Gets `count` devices of a resource for the next start of a container. It keeps those of its
    /// last run while they are healthy. `None` if the resource is not one of a plugin.
    ///
    /// # Errors
    /// If the plugin is away or fails, or too few devices are free.
    pub async fn grant(
        &self,
        holder: Holder<'_>,
        resource: &str,
        count: usize,
    ) -> Result<Option<Grant>, DeviceError> {
        let wish = Wish { holder, resource, count };
        let (plugin, candidates) = match self.source(wish)? {
            Source::Nothing => return Ok(None),
            Source::Remembered(grant) => return Ok(Some(grant)),
            Source::Plugin(plugin, candidates) => (plugin, candidates),
        };

        let mut preferred = Vec::new();
        if plugin.options.has_preferences && candidates.leave_a_choice() {
            // It is only advice.
            preferred = plugin.preferred(&candidates).await.unwrap_or_else(|why| {
                warn!(resource, why, "choosing devices without their plugin");
                Vec::new()
            });
        }

        let failed = |why| DeviceError::Plugin { resource: resource.to_owned(), why };
        let (ids, answer) = self.reserve(wish, &preferred)?;
        let answer = match answer {
            Some(answer) => answer,
            None => {
                self.save_pod(holder.pod).await?;
                let answer = Arc::new(plugin.allocate(&ids).await.map_err(failed)?);
                if let Some(holding) = self.lock().ledger.holding(holder, resource) {
                    holding.answer = Some(answer.clone());
                }
                answer
            }
        };
        plugin.pre_start(&ids).await.map_err(failed)?;
        Ok(Some(Grant { ids, answer }))
    }

    fn source(&self, wish: Wish<'_>) -> Result<Source, DeviceError> {
        let Wish { holder, resource, count } = wish;
        let state = &mut *self.lock();
        let known = state.resources.get(resource);
        if let Some((plugin, healthy)) = known.and_then(Resource::ready) {
            let candidates = state.ledger.candidates(holder, resource, count, healthy);
            return Ok(Source::Plugin(plugin.clone(), candidates));
        }

        let has_held = state.ledger.of_pod(holder.pod).is_some_and(|it| it.contains_key(resource));
        if known.is_none() && !has_held {
            return Ok(Source::Nothing);
        }

        let can_do_without = known.is_some_and(|known| !known.needs_pre_start);
        let holding = state.ledger.holding(holder, resource).filter(|_| can_do_without);
        let remembered = holding.and_then(|holding| {
            let ids = holding.ids.iter().cloned().collect();
            Some(Grant { ids, answer: holding.answer.clone()? })
        });
        remembered.map(Source::Remembered).ok_or_else(|| wish.no_plugin())
    }

    /// Chooses the devices and enters them, in one step: other pods may have taken some while the
    /// plugin was asked for its preference.
    fn reserve(&self, wish: Wish<'_>, preferred: &[String]) -> Result<Held, DeviceError> {
        let Wish { holder, resource, count } = wish;
        let state = &mut *self.lock();
        let ready = state.resources.get(resource).and_then(Resource::ready);
        let (_, healthy) = ready.ok_or_else(|| wish.no_plugin())?;

        let too_few = |found| DeviceError::TooFew { resource: resource.to_owned(), count, found };
        let candidates = state.ledger.candidates(holder, resource, count, healthy);
        let ids = candidates.choose(preferred).map_err(too_few)?;
        let holding = state.ledger.assign(holder, resource, ids, healthy);
        Ok((holding.ids.iter().cloned().collect(), holding.answer.clone()))
    }

    /// Durable when this returns.
    async fn save_pod(&self, uid: &str) -> io::Result<()> {
        let holdings = self.lock().ledger.of_pod(uid).cloned().unwrap_or_default();
        let (records, uid) = (self.0.records.clone(), uid.to_owned());
        pontoon_blocking::spawn(move || records.write_pod(&uid, &holdings)).await?
    }
}
