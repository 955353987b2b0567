//! The restores that nobody has reviewed yet, and the problem that describes them. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use pontoon_model::names::ANNOTATION_DELETIONS_HELD;
use serde::{Deserialize, Serialize};

use crate::counter::{Rewind, Side};

/// How many nodes a hold records, and how many of them fit into its message.
const NODES_MAX: usize = 100;
const NAMED_MAX: usize = 3;

/// Why deletions are on hold: what each node has detected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold(BTreeMap<String, Rewind>);

impl Hold {
    /// Reads the hold from `kube-system`. An unreadable annotation still holds deletions.
    #[must_use]
    pub fn of(system: &Namespace) -> Option<Self> {
        let text = system.metadata.annotations.as_ref()?.get(ANNOTATION_DELETIONS_HELD)?;
        Some(serde_json::from_str(text).unwrap_or_default())
    }

    pub(crate) fn with(mut self, node: &str, rewind: Rewind) -> Self {
        // Every worker detects a restored store, and one report is enough.
        let is_known = rewind.side == Side::Store && self.on(Side::Store).next().is_some();
        if !is_known && self.0.len() < NODES_MAX {
            self.0.insert(node.to_owned(), rewind);
        }
        self
    }

    fn on(&self, side: Side) -> impl Iterator<Item = (&String, &Rewind)> {
        self.0.iter().filter(move |(_, rewind)| rewind.side == side)
    }

    /// What happened, and what to do about it.
    #[must_use]
    pub fn message(&self) -> String {
        let mut sentences = Vec::new();
        if let Some((node, rewind)) = self.on(Side::Store).next() {
            sentences.push(format!(
                "The cluster state went back to {}, and {node} has seen newer state. Later \
                 deploys were undone, so old code may be running on newer data: deploy your \
                 stacks again, or restore a newer backup.",
                describe_time(rewind.back_to)
            ));
        }

        let named = self.on(Side::Disk).take(NAMED_MAX);
        let mut disks = Vec::from_iter(named.map(|(node, rewind)| {
            format!("{node} went back to {}", describe_time(rewind.back_to))
        }));
        let others = self.on(Side::Disk).count() - disks.len();
        if others > 0 {
            disks.push(format!("and {others} more went back too"));
        }
        if !disks.is_empty() {
            sentences.push(format!(
                "The disk of {}, so volumes there may have old data. Look for newer data with \
                 `pontoon volume ls --snapshots` and `pontoon backup ls`, and bring it back with \
                 `pontoon volume restore`.",
                disks.join(", ")
            ));
        }

        sentences.push(
            "Volume snapshots, backups, builds and deleted volumes are kept until you run \
             `pontoon node resume-deletions` on a manager"
                .to_owned(),
        );
        sentences.join(" ")
    }
}

fn describe_time(time: Option<Timestamp>) -> String {
    match time {
        Some(time) => time.strftime("about %Y-%m-%d %H:%M UTC").to_string(),
        None => "an earlier time".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_fits_into_the_problem_however_many_nodes_report() {
        let mut hold = Hold::default();
        for node in 0..500 {
            let side = if node % 2 == 0 { Side::Store } else { Side::Disk };
            let rewind = Rewind { side, back_to: Some(Timestamp::UNIX_EPOCH) };
            hold = hold.with(&format!("{node:063}"), rewind);
        }
        assert_eq!((hold.0.len(), hold.on(Side::Store).count()), (NODES_MAX, 1));
        let message = hold.message();
        assert!(message.len() < 1_000 && message.contains("96 more"), "{message}");
    }
}
