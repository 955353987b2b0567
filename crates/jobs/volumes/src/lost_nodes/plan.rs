//! Plans the restores that recover a lost node's data. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pontoon_admin_types::data::lost_nodes::LostVolume;
use pontoon_model::names::NAMESPACE_DEFAULT;

use super::held::HeldData;
use crate::sets;
use crate::source::{Source, Sources, Wanted, choose};

/// One restore. The first member names it, and the others switch at the same moment.
#[derive(Debug)]
pub(super) struct Restore<'p> {
    pub source: Source<'p>,
    pub members: Vec<&'p HeldData>,
}

impl Restore<'_> {
    pub(super) fn describe(&self, member: &HeldData) -> LostVolume {
        let source = Some(self.source.describe());
        LostVolume { source, warning: self.source.note_on_other_files(), ..member.describe() }
    }

    /// Whether the source also has volumes that this restore must leave alone.
    pub(super) fn is_only(&self) -> bool {
        self.members.len() == 1
    }
}

#[derive(Debug, Default)]
pub(super) struct RecoveryPlan<'p> {
    /// The restores of a group go to one node. The groups that pods wait for come first.
    pub groups: Vec<Vec<Restore<'p>>>,
    pub unrecoverable: Vec<LostVolume>,
}

impl HeldData {
    fn describe(&self) -> LostVolume {
        LostVolume {
            namespace: self.lost.claim.namespace.clone(),
            name: self.name.clone(),
            ..LostVolume::default()
        }
    }
}

pub(super) fn plan<'p>(
    held: &'p [HeldData],
    node: &str,
    sources: &Sources<'p>,
) -> RecoveryPlan<'p> {
    let mut plan = RecoveryPlan::default();
    let mut chosen = Vec::new();
    for data in held {
        let source = choose(Wanted::Newest { lost: &data.lost, until: Timestamp::MAX }, sources);
        let problem = match (source, &data.obstacle) {
            (Ok(source), None) => {
                chosen.push((data, source));
                continue;
            }
            (Err(_), _) if !data.is_missed => continue,
            (_, Some(obstacle)) => obstacle.clone(),
            (Err(error), None) => format!("{}; {}", error.message, way_out(data, node)),
        };
        plan.unrecoverable.push(LostVolume { problem: Some(problem), ..data.describe() });
    }

    let by_index = BTreeMap::from_iter(chosen.iter().enumerate());
    let groups = sets::group(by_index, |(data, source)| {
        let linked = chosen.iter().enumerate().filter(|(_, (other, of_other))| {
            !data.pods.is_disjoint(&other.pods) || is_same(source, of_other)
        });
        linked.map(|(index, _)| index).collect()
    });
    plan.groups = groups.iter().map(|group| restores_of(group)).collect();
    plan.groups.sort_by_key(|group| group.iter().all(|restore| restore.members[0].pods.is_empty()));
    plan
}

fn way_out(data: &HeldData, node: &str) -> String {
    if data.is_bind {
        return format!("its pods wait for node {node}");
    }
    let claim = &data.lost.claim;
    let namespace = match claim.namespace.as_str() {
        NAMESPACE_DEFAULT => String::new(),
        other => format!(" -n {other}"),
    };
    format!(
        "its files return if node {node} does. Otherwise, restore an archive with `pontoon volume \
         restore {}{namespace} FILE`, or start with an empty volume by running `pontoon volume rm \
         {}{namespace} --force`",
        data.name, claim.name
    )
}

/// Whether two volumes were saved in one snapshot or backup.
fn is_same(one: &Source<'_>, other: &Source<'_>) -> bool {
    match (one, other) {
        (Source::Snapshot { copy: a, .. }, Source::Snapshot { copy: b, .. }) => a.name == b.name,
        (Source::Backup { backup: a, .. }, Source::Backup { backup: b, .. }) => {
            a.snapshot.id == b.snapshot.id
        }
        _ => false,
    }
}

/// Restores a whole set at once if all of it comes from the same source. Bind mounts are last,
/// because a volume's restore checks where its pods can run.
fn restores_of<'p>(group: &[&(&'p HeldData, Source<'p>)]) -> Vec<Restore<'p>> {
    let mut restores: Vec<Restore<'p>> = Vec::new();
    for (data, source) in group {
        let data = *data;
        let claim = &data.lost.claim;
        let mut planned = restores.iter().flat_map(|restore| &restore.members);
        if planned.any(|member| member.lost.claim == *claim) {
            continue;
        }
        let mates = group.iter().filter(|(other, of_other)| {
            let other_claim = &other.lost.claim;
            !other.is_bind
                && other_claim != claim
                && other_claim.namespace == claim.namespace
                && is_same(source, of_other)
        });
        let mates = Vec::from_iter(mates.map(|(other, _)| *other));
        let names = BTreeSet::from_iter(mates.iter().map(|mate| mate.lost.claim.name.as_str()));

        let mut members = vec![data];
        if !data.is_bind && names == source.other_claims() {
            members.extend(mates);
        }
        restores.push(Restore { source: source.clone(), members });
    }
    restores.sort_by_key(|restore| restore.members[0].is_bind);
    restores
}

#[cfg(test)]
mod tests {
    use pontoon_data_wire::ClaimName;
    use pontoon_data_wire::backup_layout::TaggedSnapshot;
    use pontoon_restic::Snapshot;

    use super::*;
    use crate::source::LostData;

    /// A claim whose UID is its name. An empty `pod` means that nothing uses it.
    fn held(name: &str, pod: &str) -> HeldData {
        let claim = ClaimName { namespace: "n".to_owned(), name: name.to_owned() };
        let uid = name.to_owned();
        HeldData {
            lost: LostData { claim, uid, volume: String::new(), linked: BTreeSet::new() },
            name: name.to_owned(),
            is_bind: false,
            pods: [pod.to_owned()].into_iter().filter(|pod| !pod.is_empty()).collect(),
            beside: None,
            is_missed: !pod.is_empty(),
            obstacle: None,
        }
    }

    /// Each backup is a list of claims. Shows each group with its restores, and then the problems.
    fn planned(held: &[HeldData], backups: &[&str]) -> String {
        let saved = backups.iter().map(|claims| {
            let tags = ["pontoon=volumes", "round=2026-01-01T00:00:00Z", "writer=0", "node=a"];
            let volumes = claims.split(' ').map(|name| format!("volume=n/{name}/{name}"));
            Snapshot {
                id: (*claims).to_owned(),
                time: Timestamp::UNIX_EPOCH,
                host: "c".to_owned(),
                tags: tags.map(String::from).into_iter().chain(volumes).collect(),
                paths: Vec::new(),
                files: 0,
                bytes: 0,
                added: 0,
            }
        });
        let all = TaggedSnapshot::among(saved.collect());
        let backups = Vec::from_iter(&all);
        let plan = plan(held, "a", &Sources { backups: &backups, ..Sources::default() });

        let names = |restore: &Restore<'_>| {
            Vec::from_iter(restore.members.iter().map(|data| data.name.clone())).join("+")
        };
        let groups = plan.groups.iter().map(|group| Vec::from_iter(group.iter().map(names)));
        let lost = plan.unrecoverable.iter().map(|volume| format!("no {}", volume.name));
        Vec::from_iter(groups.map(|group| group.join(" ")).chain(lost)).join("; ")
    }

    #[test]
    fn the_volumes_of_a_pod_go_to_one_node_and_a_whole_set_switches_at_once() {
        let held = [held("idle", ""), held("data", "db"), held("log", "db"), held("files", "web")];
        assert_eq!(planned(&held, &["data log", "files", "idle"]), "data+log; files; idle");
        assert_eq!(planned(&held, &["data", "log", "files"]), "data log; files");
        // The third volume is no longer on this node, so it must keep its data.
        assert_eq!(planned(&held, &["data log moved", "files"]), "data log; files");
    }

    #[test]
    fn data_that_someone_misses_is_named_if_it_cannot_be_recovered() {
        let blocked = HeldData { obstacle: Some("why".to_owned()), ..held("mirrored", "db") };
        let held = [held("idle", ""), held("files", "web"), blocked];
        assert_eq!(planned(&held, &["mirrored"]), "no files; no mirrored");
    }
}
