//! Finds the volume that a typed name means: `data` in the stack `shop` is `shop_data`. Existing
//! volumes, deleted volumes and volumes that only have backups all count.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_admin_types::data::volumes::{ResolvedVolume, short_name};
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::docker_volumes::{VolumeUse, first_claim_name, is_record};
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_model::stack::StackName;
use pontoon_model::volumes::volume_name;

use super::Claims;
use crate::backup_reader::BackupReader;
use crate::coordinator::named::shown_name;
use crate::deleted::DeletedVolumes;
use crate::needs::{Need, VolumeNeeds};
use crate::restore::choice::Moment;

/// How long the nodes have to list their deleted volumes.
const DELETED_TIMEOUT: Duration = Duration::from_secs(3);

/// A name as a user has typed it.
#[derive(Clone, Copy, Debug)]
pub struct TypedVolume<'t> {
    pub namespace: &'t str,
    /// It may end with `@NODE`.
    pub name: &'t str,
    pub scope: NameScope<'t>,
    /// Whether the command also works on a volume that only has backups.
    pub includes_backups: bool,
    /// Volumes that were deleted or backed up before this time are someone else's.
    pub since: Timestamp,
}

/// Where a short name is looked for.
#[derive(Clone, Copy, Debug)]
pub enum NameScope<'t> {
    /// The stack of `--stack`. No other volume is meant.
    Stack(&'t str),
    /// The stack of the user's directory. Other volumes keep their names.
    Project(&'t str),
    /// All stacks, unless a volume has exactly this name.
    Namespace,
}

/// A volume that exists, or did.
#[derive(Clone, Debug, Default)]
struct Known {
    name: String,
    stack: Option<String>,
    /// Only for an existing volume.
    claim: Option<String>,
    /// The names of its claim and its PersistentVolume.
    aliases: Vec<String>,
}

impl Known {
    /// Only the name of a volume that is gone says which stack it had.
    fn gone(name: String, claim: String) -> Self {
        let stack = name.split_once('_').map(|(stack, _)| stack.to_owned());
        Self { name, stack, claim: None, aliases: vec![claim] }
    }

    fn is_called(&self, name: &str) -> bool {
        self.name == name || self.aliases.iter().any(|alias| alias == name)
    }

    fn is_in(&self, stack: &str) -> bool {
        self.stack.as_deref() == Some(stack) || short_name(&self.name, stack).is_some()
    }
}

impl Claims<'_> {
    /// An unknown name is returned too, because each command has its own advice about it.
    ///
    /// # Errors
    /// If the name could mean several volumes.
    pub async fn resolve_name(self, typed: TypedVolume<'_>) -> Result<ResolvedVolume, RpcError> {
        let (name, node) = typed.name.split_at(typed.name.find('@').unwrap_or(typed.name.len()));
        let mut known = existing(&self.coordinator.view.read(), typed.namespace);
        // The other sources are slow, and can't change the meaning of these names.
        let is_settled = |known: &[Known]| {
            let is_full = match typed.scope {
                NameScope::Stack(stack) | NameScope::Project(stack) => {
                    short_name(name, stack).is_some()
                }
                NameScope::Namespace => true,
            };
            is_full && known.iter().any(|volume| volume.is_called(name))
        };
        if !is_settled(&known) {
            if choose(&known, typed.namespace, name, typed.scope).is_ok_and(|it| it.claim.is_none())
            {
                DeletedVolumes::new(self.coordinator)
                    .wait_for_deletions(Some(typed.namespace))
                    .await;
            }
            known.extend(self.deleted(typed).await);
        }
        if typed.includes_backups && !is_settled(&known) {
            known.extend(self.backed_up(typed).await);
        }

        let mut resolved = choose(&known, typed.namespace, name, typed.scope)?;
        resolved.name += node;
        if !node.is_empty() && resolved.claim.is_some() {
            let claim = self.coordinator.resolve(typed.namespace, &resolved.name).await?;
            resolved.claim = Some(claim.name).filter(|name| !name.contains('@'));
        }
        Ok(resolved)
    }

    async fn deleted(self, typed: TypedVolume<'_>) -> Vec<Known> {
        let deleted = DeletedVolumes::new(self.coordinator);
        let mut deleted = deleted.deleted_in(typed.namespace, DELETED_TIMEOUT).await;
        deleted.retain(|volume| volume.deleted >= typed.since);
        Vec::from_iter(deleted.into_iter().map(|volume| {
            let claim = volume.claim.map_or_else(|| first_claim_name(&volume.name), |it| it.name);
            Known::gone(volume.name, claim)
        }))
    }

    /// If the backups can't be read, the command itself says why.
    async fn backed_up(self, typed: TypedVolume<'_>) -> Vec<Known> {
        let Ok(listing) = BackupReader::new(self.coordinator).list().await else {
            return Vec::new();
        };
        let backups = listing.backups(&Moment::Newest).into_iter();
        let own = backups.filter(|backup| backup.snapshot.time >= typed.since);
        let volumes = own.flat_map(|backup| &backup.tags.volumes);
        let names = volumes.filter(|it| it.claim.namespace == typed.namespace).map(|volume| {
            (volume.docker_name.as_ref().unwrap_or(&volume.claim.name), &volume.claim.name)
        });
        let names = names.collect::<BTreeSet<_>>().into_iter();
        names.map(|(name, claim)| Known::gone(name.clone(), claim.clone())).collect()
    }
}

fn existing(cache: &Cache, namespace: &str) -> Vec<Known> {
    let needs = VolumeNeeds::new(cache, &[]);
    let known = cache.list::<PersistentVolumeClaim>(Some(namespace)).map(|claim| {
        let aliases = claim.metadata.name.as_deref().into_iter().chain(volume_name(claim));
        Known {
            name: shown_name(claim).to_owned(),
            stack: stack_of(claim, &needs.of(claim), cache),
            claim: claim.metadata.name.clone(),
            aliases: aliases.map(str::to_owned).collect(),
        }
    });
    known.collect()
}

/// The stack that has created a claim's volume or, failing that, one that needs it.
pub(super) fn stack_of(
    claim: &PersistentVolumeClaim,
    needs: &BTreeSet<Need>,
    cache: &Cache,
) -> Option<String> {
    let volume = volume_name(claim).and_then(|name| cache.get::<PersistentVolume>(None, name));
    let labels = match volume.filter(|volume| is_record(volume)) {
        Some(record) => VolumeUse::of(record).labels,
        None => claim.metadata.labels.clone().unwrap_or_default(),
    };
    let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
    let creator = labels.get(LABEL_DOCKER_STACK).and_then(|it| StackName::of_label(namespace, it));

    let user = needs.iter().find_map(|need| match need {
        Need::Stack(stack)
        | Need::Rollback(stack)
        | Need::RemovedStack(stack)
        | Need::Undo { stack, .. }
        | Need::Copy { stack, .. } => Some(stack.clone()),
        _ => None,
    });
    creator.or(user).map(|stack| stack.name)
}

/// Existing volumes must come first in `known`.
fn choose(
    known: &[Known],
    namespace: &str,
    name: &str,
    scope: NameScope<'_>,
) -> Result<ResolvedVolume, RpcError> {
    let exact = known.iter().find(|volume| match scope {
        NameScope::Stack(stack) => volume.is_called(name) && volume.is_in(stack),
        _ => volume.is_called(name),
    });
    let mut short: Vec<(&str, &Known)> = Vec::new();
    for volume in known {
        let stack = match scope {
            NameScope::Stack(stack) | NameScope::Project(stack) => Some(stack),
            NameScope::Namespace => volume.stack.as_deref().filter(|_| exact.is_none()),
        };
        let stack = stack.filter(|stack| short_name(&volume.name, stack) == Some(name));
        if short.iter().all(|(_, other)| other.name != volume.name) {
            short.extend(stack.map(|stack| (stack, volume)));
        }
    }

    Ok(match (exact, &short[..], scope) {
        (Some(volume), [], _) => {
            // A claim tells apart the volumes with one name on several nodes.
            let by_claim = volume.claim.as_ref().filter(|_| volume.name != name);
            let name = by_claim.unwrap_or(&volume.name).clone();
            ResolvedVolume { name, claim: volume.claim.clone(), stack: None }
        }
        (None, [(stack, volume)], _) => ResolvedVolume {
            name: volume.name.clone(),
            claim: volume.claim.clone(),
            stack: Some((*stack).to_owned()),
        },
        (None, [], NameScope::Stack(stack)) if short_name(name, stack).is_none() => {
            let stack = stack.to_owned();
            ResolvedVolume { name: format!("{stack}_{name}"), claim: None, stack: Some(stack) }
        }
        (None, [], _) => ResolvedVolume { name: name.to_owned(), ..ResolvedVolume::default() },
        _ => {
            let full = short.iter().map(|(_, volume)| volume.name.clone());
            let choices = Vec::from_iter(full.chain(exact.map(|_| format!("{namespace}/{name}"))));
            return Err(RpcError::conflict(format!(
                "several volumes have the name {name}; choose one of {}",
                choices.join(", ")
            )));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::NameScope::{Namespace, Project, Stack};
    use super::*;

    #[test]
    fn a_short_name_is_never_a_guess_among_volumes() {
        let present = |name: &str, stack: Option<&str>| Known {
            name: name.to_owned(),
            stack: stack.map(str::to_owned),
            claim: Some(format!("{name}-claim")),
            aliases: vec![format!("{name}-claim"), format!("{name}-pv")],
        };
        let known = [
            present("shop_data", Some("shop")),
            present("blog_data", Some("blog")),
            present("shop_db", Some("shop")),
            present("photos", Some("shop")),
            present("cache", None),
            Known::gone("shop_cache".to_owned(), "cache-1".to_owned()),
            Known::gone("shop_db".to_owned(), "db-1".to_owned()),
        ];

        for (name, scope, expected) in [
            ("data", Stack("shop"), Ok("shop_data")),
            ("data", Project("blog"), Ok("blog_data")),
            ("data", Namespace, Err("shop_data, blog_data")),
            ("db", Namespace, Ok("shop_db")),
            ("db", Project("blog"), Ok("db")),
            ("shop_data", Stack("shop"), Ok("shop_data")),
            ("shop_data", Project("blog"), Ok("shop_data")),
            ("shop_data", Stack("blog"), Ok("blog_shop_data")),
            ("photos", Stack("shop"), Ok("photos")),
            ("cache", Namespace, Ok("cache")),
            ("cache", Stack("shop"), Ok("shop_cache")),
            ("cache", Project("shop"), Err("shop_cache, default/cache")),
            ("shop_db-pv", Namespace, Ok("shop_db-claim")),
            ("cache-1", Namespace, Ok("shop_cache")),
        ] {
            match (choose(&known, "default", name, scope), expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found.name, expected, "{scope:?}"),
                (Err(error), Err(choices)) => assert!(error.message.ends_with(choices), "{name}"),
                (found, _) => panic!("{name} in {scope:?}: {found:?}"),
            }
        }
    }
}
