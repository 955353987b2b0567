//! Decides which host directories of a node are backed up. Pure.
//!
//! A label always decides. Without one, a directory is backed up if a stack writes to it, unless
//! that could do harm. Then its mounts get a `mistake`, which is a problem until they have a label.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pontoon_cache::Cache;
use pontoon_controllers::volumes::binds::{BindRecord, StoredBind};
use pontoon_data_wire::backup::directories::{
    Content, Directories, DirectoryFacts, DirectorySize, GROWTH_LIMIT, SIZE_LIMIT,
};
use pontoon_data_wire::backup::mounts::keeps_data;
use pontoon_data_wire::host_directory::{
    belongs_to_host, check_name, is_home, is_in_configuration,
};
use pontoon_model::binds::SavedBind;
use pontoon_model::mounted_paths::{MountedPath, PathKind, Wish};
use pontoon_model::names::{
    ANNOTATION_BACKUP_EXCLUDE, ANNOTATION_BACKUP_PATHS, LABEL_DOCKER_STACK,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, STATEFUL_SETS};
use pontoon_model::stack_entry::named_stack;
use pontoon_model::volumes::hold;
use pontoon_units::format_size;

/// The most users in each list of a record.
const USERS_MAX: usize = 32;

/// By their paths.
pub(super) type Binds = BTreeMap<String, StoredBind>;

/// What the cluster state says about the host directories of one node.
#[derive(Debug, Default)]
pub struct BindSelection {
    node: String,
    present: Binds,
    /// The mounts of stacks, as their pods show them. A node's report alone creates no record.
    of_stacks: Vec<MountedPath>,
    /// The writable mounts of all other running pods.
    of_others: Vec<MountedPath>,
    /// The present paths that are being restored.
    held: BTreeSet<String>,
    /// The present paths that no service needs on this node any more.
    unused: BTreeSet<String>,
}

/// What happens to a directory without a label.
enum Verdict {
    Include,
    /// It is still backed up, but has outgrown the limit.
    Outgrown,
    /// It needs a label, for this reason.
    Undecided(String),
    /// It can't be backed up, for this reason.
    Unfit(String),
    /// It is backed up as part of this other directory.
    Inside(String),
    /// It has no data that the node could lose. Its mounts get this kind.
    Ignore(PathKind),
    Unchanged,
}

impl BindSelection {
    #[must_use]
    pub fn of(cache: &Cache, node: &str) -> Self {
        let records = Vec::from_iter(BindRecord::all(cache));
        let mut selection = Self { node: node.to_owned(), ..Self::default() };
        for pod in cache.pods_on(node).filter(|pod| keeps_data(pod)) {
            let has_ended = pod.is_finished() || pod.metadata.deletion_timestamp.is_some();
            let mut mounts = MountedPath::of_pod(pod);
            mounts.retain(|mount| {
                matches!(mount.kind, PathKind::Bind | PathKind::Volume) && !mount.is_read_only
            });
            if mounts.is_empty() {
                continue;
            }
            if named_stack(pod).is_some() {
                mounts.retain(|mount| !(has_ended && has_moved(&records, mount, node)));
                selection.of_stacks.extend(mounts);
            } else if !has_ended {
                selection.of_others.extend(mounts);
            }
        }

        for record in records.iter().filter(|record| record.node == node) {
            let path = &record.bind.path;
            let is_mounted = selection.of_stacks.iter().any(|mount| record.contains(mount));
            let is_elsewhere =
                || records.iter().any(|other| other.node != node && other.bind.path == *path);
            if hold(&record.volume).is_some() {
                selection.held.insert(path.clone());
            } else if record.is_automatic()
                && !is_mounted
                && (is_elsewhere() || !is_in_a_stack(cache, &record.bind))
            {
                selection.unused.insert(path.clone());
            }
            selection.present.insert(path.clone(), record.stored());
        }
        selection
    }

    /// The paths that the node has to measure, given the mounts that it has reported.
    #[must_use]
    pub fn directories(&self, mounts: &[MountedPath]) -> BTreeSet<String> {
        let mounted = mounts.iter().filter(|mount| self.is_candidate(mount));
        let automatic = self.present.values().filter(|stored| stored.is_automatic());
        let paths = mounted.map(|mount| &mount.source).chain(automatic.map(|it| &it.bind.path));

        let is_labeled = |path: &String| {
            mounts.iter().any(|mount| mount.source == *path && mount.wish == Wish::Save)
        };
        paths.filter(|path| !self.held.contains(*path) && !is_labeled(path)).cloned().collect()
    }

    /// Returns the records that the node is to have, and notes the result in each mount without a
    /// label. `target` is where backups are stored.
    pub fn select(&self, mounts: &mut [MountedPath], found: &Directories, target: &str) -> Binds {
        let mut binds = self.present.clone();
        follow_labels(&mut binds, mounts);
        binds.retain(|path, stored| {
            self.update_users(stored, mounts);
            stored.has_users() || self.held.contains(path)
        });

        // A directory comes before those inside it.
        let paths = self.directories(mounts);
        let mut measured = Vec::from_iter(found.iter().filter(|(path, _)| paths.contains(*path)));
        measured.sort_by_key(|(_, facts)| &facts.resolved);
        for (path, facts) in measured {
            if binds.get(path).is_none_or(StoredBind::is_automatic) {
                let verdict = self.judge(path, facts, &binds, target);
                self.record(&mut binds, path, facts, &verdict, mounts);
                let own =
                    mounts.iter_mut().filter(|it| it.source == *path && self.is_candidate(it));
                own.for_each(|mount| annotate(mount, facts, &verdict));
            }
        }
        binds
    }

    /// Whether a stack writes to a mount that has no label.
    fn is_candidate(&self, mount: &MountedPath) -> bool {
        mount.kind == PathKind::Bind
            && mount.wish == Wish::Unstated
            && !mount.is_read_only
            && self.of_stacks.iter().any(|own| is_same_mount(own, mount))
    }

    /// A user without a pod stays in the record: it may be stopped, or run only at night.
    fn update_users(&self, stored: &mut StoredBind, mounts: &[MountedPath]) {
        let StoredBind { bind, automatic } = stored;
        let own = Vec::from_iter(mounts.iter().filter(|mount| bind.is_source_of(mount)));
        for mount in own.iter().filter(|mount| mount.wish != Wish::Unstated) {
            automatic.users.remove(&mount.user);
        }
        for mount in own.iter().filter(|mount| self.is_candidate(mount)) {
            add_user(&mut automatic.users, mount);
            bind.volume = mount.volume.clone().or(bind.volume.take());
        }

        if !automatic.users.is_empty() {
            automatic.nodes.insert(self.node.clone());
        }
        automatic.is_suspended &= bind.users.is_empty();
    }

    fn judge(&self, path: &str, facts: &DirectoryFacts, binds: &Binds, target: &str) -> Verdict {
        let resolved = Path::new(&facts.resolved);
        let mut others = binds.values().filter(|other| other.bind.path != path);
        let outer = others.clone().find(|other| {
            !other.automatic.is_suspended && resolved.starts_with(&other.bind.resolved)
        });
        let is_configuration =
            is_in_configuration(Path::new(path)) || is_in_configuration(resolved);

        let size = match (&facts.content, outer) {
            (Content::Share, _) => return Verdict::Ignore(PathKind::Share),
            (Content::Missing, _) => return Verdict::Unchanged,
            (_, Some(outer)) => return Verdict::Inside(outer.bind.path.clone()),
            _ if belongs_to_host(resolved) => return Verdict::Ignore(PathKind::Memory),
            (Content::File, _) if is_configuration => return Verdict::Ignore(PathKind::Memory),
            (Content::File, _) => {
                let why = "it is a single file; mount its directory, or mount it read-only";
                return Verdict::Unfit(why.to_owned());
            }
            (Content::Unfit(why), _) => return Verdict::Unfit(format!("{why:.300}")),
            (Content::Directory(size), _) => *size,
        };
        if let Err(why) = check_name(path) {
            return Verdict::Unfit(format!("its path {why}"));
        } else if Path::new(target).starts_with(resolved) {
            return Verdict::Unfit("it contains the directory where backups are stored".to_owned());
        }

        let is_new = !binds.contains_key(path);
        let is_labeled_inside = |other: &&StoredBind| {
            !other.is_automatic() && Path::new(&other.bind.resolved).starts_with(resolved)
        };
        let writer = self.of_others.iter().find(|it| Path::new(&it.source).starts_with(path));
        Verdict::Undecided(if is_configuration || is_home(resolved) {
            "it is a system or home directory".to_owned()
        } else if size.exceeds(if is_new { SIZE_LIMIT } else { GROWTH_LIMIT }) {
            format!("it holds more than {}", describe_limit())
        } else if let Some(inner) = others.find(is_labeled_inside).filter(|_| is_new) {
            format!("it contains {}, which has its own backups", inner.bind.path)
        } else if let Some(writer) = writer.filter(|_| is_new) {
            format!("a backup would also pause {}, which isn't part of a stack", writer.user)
        } else if size.exceeds(SIZE_LIMIT) {
            return Verdict::Outgrown;
        } else {
            return Verdict::Include;
        })
    }

    fn record(
        &self,
        binds: &mut Binds,
        path: &str,
        facts: &DirectoryFacts,
        verdict: &Verdict,
        mounts: &[MountedPath],
    ) {
        let has_files = !matches!(
            facts.content,
            Content::Missing | Content::Directory(DirectorySize { entries: 0, .. })
        );
        // The directory of a removed service is backed up until that would raise an alert.
        if self.unused.contains(path) && !(has_files && matches!(verdict, Verdict::Include)) {
            binds.remove(path);
            return;
        }

        match verdict {
            Verdict::Include | Verdict::Outgrown => {
                let mut stored =
                    binds.remove(path).unwrap_or_else(|| new_bind(path, &facts.resolved));
                self.update_users(&mut stored, mounts);
                stored.automatic.is_suspended = false;
                binds.extend(stored.has_users().then(|| (path.to_owned(), stored)));
            }
            // The record stays, so that the existing backups don't expire.
            Verdict::Undecided(_) | Verdict::Unfit(_) => {
                if let Some(stored) = binds.get_mut(path) {
                    stored.automatic.is_suspended = true;
                }
            }
            Verdict::Inside(outer) => {
                binds.remove(path);
                let Some(outer) = binds.get_mut(outer) else { return };
                for mount in mounts.iter().filter(|it| it.source == path && self.is_candidate(it)) {
                    add_user(&mut outer.automatic.inner_users, mount);
                    outer.automatic.nodes.insert(self.node.clone());
                }
            }
            Verdict::Ignore(_) => drop(binds.remove(path)),
            Verdict::Unchanged => {}
        }
    }
}

/// Whether a pod's own mount is the one that its node has reported. Only the node knows where an
/// existing volume of Docker leads.
#[must_use]
pub fn is_same_mount(own: &MountedPath, reported: &MountedPath) -> bool {
    (&own.user, &own.volume) == (&reported.user, &reported.volume)
        && (own.volume.is_some() || own.source == reported.source)
}

/// Whether the directory of a mount has been restored on another node. A pod that has ended must
/// not get a second record for it.
#[must_use]
pub fn has_moved(records: &[BindRecord], mount: &MountedPath, node: &str) -> bool {
    let mut own = records.iter().filter(|record| record.is_used_by(mount)).peekable();
    own.peek().is_some() && own.all(|record| record.node != node)
}

/// Whether a stack's service may still mount a directory. A false match only keeps its record.
fn is_in_a_stack(cache: &Cache, bind: &SavedBind) -> bool {
    let kinds = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, CRON_JOBS];
    let workloads = kinds.into_iter().flat_map(|kind| cache.entries(kind, None));
    workloads.filter(|(_, it)| it.meta().labels.contains_key(LABEL_DOCKER_STACK)).any(|(_, it)| {
        let stored = it.object.stored();
        let text = String::from_utf8_lossy(&stored);
        bind.volume.iter().chain([&bind.path]).any(|name| text.contains(name.as_str()))
    })
}

/// A label counts until one of the users that had it runs without it.
fn follow_labels(binds: &mut Binds, mounts: &[MountedPath]) {
    for StoredBind { bind, .. } in binds.values_mut() {
        let own = Vec::from_iter(mounts.iter().filter(|mount| bind.is_source_of(mount)));
        if own.iter().all(|mount| mount.wish != Wish::Save)
            && own.iter().any(|mount| bind.users.contains(&mount.user))
        {
            bind.users.clear();
            bind.option = None;
        }
    }

    for mount in mounts {
        let is_asked = mount.wish == Wish::Save && mount.kind == PathKind::Bind;
        let resolved = mount.resolved.as_ref().filter(|_| check_name(&mount.source).is_ok());
        let Some(resolved) = resolved.filter(|_| is_asked) else { continue };

        let new = || new_bind(&mount.source, resolved);
        let bind = &mut binds.entry(mount.source.clone()).or_insert_with(new).bind;
        add_user(&mut bind.users, mount);
        bind.volume = mount.volume.clone().or(bind.volume.take());
        bind.option.clone_from(&mount.option);
    }
}

fn new_bind(path: &str, resolved: &str) -> StoredBind {
    let bind =
        SavedBind { path: path.to_owned(), resolved: resolved.to_owned(), ..SavedBind::default() };
    StoredBind { bind, ..StoredBind::default() }
}

fn add_user(users: &mut BTreeSet<String>, mount: &MountedPath) {
    if users.len() < USERS_MAX {
        users.insert(mount.user.clone());
    }
}

/// The texts name no current size, because the leader stores each change of them.
fn annotate(mount: &mut MountedPath, facts: &DirectoryFacts, verdict: &Verdict) {
    let exclude = format!("`{ANNOTATION_BACKUP_EXCLUDE}={}`", mount.target);
    let choice = format!(
        "set the label `{ANNOTATION_BACKUP_PATHS}={}` to include it, or {exclude} to exclude it",
        mount.target
    );
    match verdict {
        Verdict::Include => mount.resolved = Some(facts.resolved.clone()),
        Verdict::Outgrown => {
            mount.mistake = Some(format!(
                "it has grown past {}, and its backups will stop at twice that size; {choice}",
                describe_limit()
            ));
        }
        Verdict::Undecided(why) => {
            mount.mistake = Some(format!("it isn't backed up, because {why}; {choice}"));
        }
        Verdict::Unfit(why) => {
            mount.mistake = Some(format!(
                "it can't be backed up, because {why}. To exclude it, set the label {exclude}"
            ));
        }
        Verdict::Inside(_) => mount.kind = PathKind::Claim,
        Verdict::Ignore(kind) => mount.kind = *kind,
        Verdict::Unchanged => {}
    }
}

fn describe_limit() -> String {
    format!("{} or {} files", format_size(SIZE_LIMIT.bytes), SIZE_LIMIT.entries)
}

#[cfg(test)]
mod tests;
