//! The claims of a preview. The leader makes them before any task, with the stack as their owner.
//! A preview neither uses nor erases a claim that lacks its uid.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_apiserver::{DeleteOptions, ListOptions};
use pontoon_backoff::Schedule;
use pontoon_cache::Cache;
use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_data_wire::ClaimName;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::{
    ANNOTATION_BACKUP, ANNOTATION_ERASE_ON_DELETE, ANNOTATION_PRE_DEPLOY_COPY, STORAGE_CLASS_LOCAL,
};
use pontoon_model::quantity;
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, STACKS};
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_model::status::Status;
use pontoon_model::volume_undo::{PAUSE_SECONDS, parse_pre_deploy_copy};
use pontoon_services::mounted::Mounted;
use pontoon_stack_types::Stack;
use pontoon_units::format_size;
use pontoon_volumes::needs::{Deletion, VolumeNeeds, running_operations};
use pontoon_volumes::{Duplicates, LockOwner, Original, Snapshots, VolumeLock};
use serde_json::json;
use tokio::sync::Mutex;

use crate::apply::account::Account;
use crate::read::databases::pair;
use crate::read::host::StackHost;
use crate::read::preview_volumes;
use crate::read::store::patch_status;
use crate::shared::lines;
use crate::shared::owner::{is_owned_by, owner_reference};
use crate::shared::workloads::{claims_of, specs_of};

/// The most volumes of a preview, with those that its earlier commits had.
const VOLUMES_MAX: usize = 32;
const GIB: u64 = 1 << 30;
/// A former leader's transfer or hold ends within these attempts.
const RESUMED_ATTEMPTS: usize = 10;
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(2), Duration::from_secs(20));
const PARENT_INTERVAL: Duration = Duration::from_secs(2);

/// One copy at a time, so that each counts the room that the last one has taken.
static COPYING: Mutex<()> = Mutex::const_new(());

/// The uids of a preview's claims, by their names.
async fn owned(host: &StackHost, stack: &Stack) -> Result<BTreeMap<String, String>, Status> {
    let (namespace, options) = (stack.metadata.namespace.as_deref(), ListOptions::default());
    let all: Vec<PersistentVolumeClaim> = host.objects.list_as(namespace, &options).await?;
    let own = all.into_iter().map(|claim| claim.metadata).filter(|meta| is_owned_by(meta, stack));
    Ok(own.filter_map(|meta| meta.name.zip(meta.uid)).collect())
}

/// Deletes the claims of a preview. Their nodes erase the data once the tasks have ended. Fails
/// while an operation needs one of them, so the caller must retry.
pub(crate) async fn erase(host: &StackHost, stack: &Stack) -> Result<(), Status> {
    let locks = running_operations(&host.objects, &host.view).await;
    let mut locks = locks.map_err(|error| Status::service_unavailable(error.message))?;
    // The preview's own deployment was cut off, and never finishes.
    locks.retain(|lock| matches!(lock.owner, LockOwner::Operation { .. }));
    for (name, uid) in owned(host, stack).await? {
        let claim = ClaimName { namespace: stack.full_name().namespace, name };
        if let Some(why) = refusal(&claim, &locks, &host.view.read()) {
            return Err(Status::conflict(PERSISTENT_VOLUME_CLAIMS, &claim.name, &why));
        }
        Snapshots::new(&host.volumes).remove_copies(&claim).await;

        let options = DeleteOptions { uid: Some(uid), ..DeleteOptions::default() };
        let (claims, namespace) = (PERSISTENT_VOLUME_CLAIMS, Some(claim.namespace.as_str()));
        host.objects.delete(claims, namespace, &claim.name, &options).await?;
    }
    Ok(())
}

/// A preview's data isn't worth keeping, so only what no `--force` overrides can keep it.
fn refusal(claim: &ClaimName, locks: &[VolumeLock], cache: &Cache) -> Option<String> {
    let found = cache.get::<PersistentVolumeClaim>(Some(&claim.namespace), &claim.name)?;
    let needs = VolumeNeeds::new(cache, locks).of(found);
    Deletion::Object { has_data: false }.refusal(&claim.name, &needs)
}

/// Gives a deployment of a preview its volumes.
pub(crate) struct Provision<'p> {
    pub account: &'p Account<'p>,
    pub stack: &'p Stack,
    pub desired: &'p DesiredStack,
    /// The deployment.
    pub owner: LockOwner,
    pub report: &'p StackReporter<'p>,
}

impl Provision<'_> {
    /// A deployment that a former leader has begun may find the copies of that leader in its way.
    pub(crate) async fn run(&self, is_resumed: bool) -> Result<(), String> {
        let mut backoff = BACKOFF.start();
        for _ in 0..if is_resumed { RESUMED_ATTEMPTS } else { 0 } {
            match Box::pin(self.attempt()).await {
                Ok(()) => return Ok(()),
                Err(why) => (self.report)(StackEvent::Waiting(why)),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        Box::pin(self.attempt()).await
    }

    /// The claims count as filled only together, so an interruption mixes no two moments.
    async fn attempt(&self) -> Result<(), String> {
        let (host, StackName { namespace, name }) = (self.account.host, &self.desired.name);
        let mut uids = owned(host, self.stack).await.map_err(|status| status.message)?;
        let mut filled = self.stack.status.filled_claims.clone();
        filled.retain(|uid| uids.values().any(|present| present == uid));

        let specs = self.desired.services.iter().map(|service| &service.spec);
        let mut volumes = Vec::from_iter(Mounted::by_id(specs).into_values());
        volumes.retain(|volume| {
            uids.get(&object_name(&volume.name())).is_none_or(|uid| !filled.contains(uid))
        });
        if volumes.is_empty() {
            return Ok(());
        }

        let sources = self.sources(&volumes).await?;
        let _turn = if sources.is_empty() { None } else { Some(COPYING.lock().await) };
        let mut pairs = Vec::new();
        for volume in &volumes {
            let original = match sources.get(&volume.name()) {
                Some(source) => Some(self.measure(source).await?),
                None => None,
            };
            let claim = self.claim_name(object_name(&volume.name()));
            if !uids.contains_key(&claim.name) {
                let uid = self.create(volume, original.as_ref(), uids.len()).await;
                let uid = uid.map_err(|why| format!("create volume {}: {why}", volume.name()))?;
                uids.insert(claim.name.clone(), uid);
            }
            filled.push(uids[&claim.name].clone());
            pairs.extend(original.map(|original| (original, claim)));
        }

        self.copy(pairs, &sources).await?;
        let status = json!({"filledClaims": filled});
        let saved = patch_status(&host.objects, STACKS, namespace, name, status).await;
        saved.map_err(|status| format!("record the volumes: {}", status.message))
    }

    fn claim_name(&self, name: String) -> ClaimName {
        ClaimName { namespace: self.desired.name.namespace.clone(), name }
    }

    /// The parent's volumes of which these are to be copies.
    async fn sources(&self, volumes: &[Mounted]) -> Result<BTreeMap<String, Mounted>, String> {
        let Some(preview) = self.stack.preview().filter(|preview| preview.copy_volumes) else {
            return Ok(BTreeMap::new());
        };
        let host = self.account.host;
        let name = StackName::new(&self.desired.name.namespace, &preview.parent);
        let parent = self.settled_parent(&name).await?;

        let allows = parent.spec.previews.as_ref().is_some_and(|settings| settings.copy_volumes);
        if !allows || !is_owned_by(&self.stack.metadata, &parent) {
            let advice = "remove this preview and deploy it again to start with empty volumes";
            return Err(format!("{} no longer lets previews copy volumes; {advice}", name.name));
        }
        if parent.status.current == 0 {
            return Err(format!("{} has not run yet, so it has no data to copy", name.name));
        }

        let mut services = specs_of(&name, &host.view.read());
        let pairs = pair::of_stack(&name, &host.view.read());
        pairs.iter().for_each(|pair| pair::merge_seats(&mut services, pair));
        let wanted = volumes.iter().map(Mounted::name).collect();
        let sources = preview_volumes::find(self.desired, &wanted, &name.name, &services)?;
        for volume in volumes.iter().filter(|volume| !sources.contains_key(&volume.name())) {
            let why = match preview_volumes::has_opted_out(volume) {
                true => "a label turns off copying".to_owned(),
                false => format!("{} has no such volume", name.name),
            };
            (self.report)(StackEvent::Notice(format!("{} starts empty: {why}", volume.name())));
        }
        Ok(sources)
    }

    /// Waits for the parent's deployment: a copy must not have half of a migration.
    async fn settled_parent(&self, name: &StackName) -> Result<Stack, String> {
        let objects = &self.account.host.objects;
        loop {
            let parent = objects.get_as::<Stack>(Some(&name.namespace), &name.name).await;
            let parent = parent.map_err(|status| status.message)?;
            if parent.status.phase.is_none_or(DeploymentPhase::is_final) {
                return Ok(parent);
            }
            (self.report)(StackEvent::Waiting(format!("the deployment of {}", name.name)));
            tokio::time::sleep(PARENT_INTERVAL).await;
        }
    }

    /// Of several replicas with a volume each, the first counts.
    async fn measure(&self, source: &Mounted) -> Result<Original, String> {
        let (host, mut first) = (self.account.host, source.clone());
        first.mount.source = source.name();
        let claims = claims_of(&first, &self.desired.name.namespace, &host.view.read());

        let why = match claims.as_slice() {
            [] => "no node has that volume".to_owned(),
            [claim] => {
                match Duplicates::new(&host.volumes).original(&self.claim_name(claim.clone())).await
                {
                    Ok(original) => return Ok(original),
                    Err(error) => error.message,
                }
            }
            _ => "several nodes have a volume of that name".to_owned(),
        };
        Err(format!("copy {}: {why}; {}", source.name(), preview_volumes::opt_out()))
    }

    /// Returns the uid of the new claim. A copy gets room to double.
    async fn create(
        &self,
        volume: &Mounted,
        original: Option<&Original>,
        present: usize,
    ) -> Result<String, String> {
        if present >= VOLUMES_MAX {
            return Err(format!("a preview can have up to {VOLUMES_MAX} volumes"));
        }
        let mut claim = volume.mount.claim()?;
        claim["spec"]["storageClassName"] = json!(STORAGE_CLASS_LOCAL);
        let metadata = &mut claim["metadata"];
        metadata["ownerReferences"] = json!([owner_reference(self.stack)]);
        metadata["annotations"][ANNOTATION_BACKUP] = json!("false");
        metadata["annotations"][ANNOTATION_ERASE_ON_DELETE] = json!("true");

        let size = &mut claim["spec"]["resources"]["requests"]["storage"];
        let asked = quantity::bytes(size.as_str().unwrap_or_default()).unwrap_or_default();
        let needed = original.map_or(0, |original| original.bytes.saturating_mul(2));
        if needed > asked.unsigned_abs() {
            *size = json!(format!("{}Gi", needed.div_ceil(GIB)));
        }

        let (access, options) = (&self.account.access, Default::default());
        let namespace = Some(self.desired.name.namespace.as_str());
        let created = access.objects.create(PERSISTENT_VOLUME_CLAIMS, namespace, claim, &options);
        let created = created.await.map_err(|status| status.message)?;
        let uid = created.meta.uid.clone();
        access.view.apply_written(created);
        Ok(uid)
    }

    async fn copy(
        &self,
        mut pairs: Vec<(Original, ClaimName)>,
        sources: &BTreeMap<String, Mounted>,
    ) -> Result<(), String> {
        let Some(seconds) = sources.values().map(pause_seconds).max() else { return Ok(()) };
        let names = lines::list(&Vec::from_iter(sources.values().map(Mounted::name)));
        let size = format_size(pairs.iter().map(|(original, _)| original.bytes).sum());
        (self.report)(StackEvent::Waiting(format!("the copy of {names}, {size}")));

        pairs.sort_by(|a, b| a.0.node().cmp(b.0.node()));
        let sets = Vec::from_iter(pairs.chunk_by(|a, b| a.0.node() == b.0.node()));
        for set in sets {
            let pause = Duration::from_secs(seconds);
            let duplicates = Duplicates::new(&self.account.host.volumes);
            let copied = duplicates.duplicate(set, &self.owner, pause, &drop).await;
            copied.map_err(|error| format!("copy {names}: {}", error.message))?;
        }
        (self.report)(StackEvent::Done(format!("copied {names}, {size}")));
        Ok(())
    }
}

/// The parent's files choose the pause, and never those of a branch.
fn pause_seconds(source: &Mounted) -> u64 {
    let option = source.mount.volume_options.labels.get(ANNOTATION_PRE_DEPLOY_COPY);
    let seconds = option.and_then(|text| parse_pre_deploy_copy(text).ok().flatten());
    seconds.filter(|seconds| *seconds > 0).unwrap_or(PAUSE_SECONDS)
}
