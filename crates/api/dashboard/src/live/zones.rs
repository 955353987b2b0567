//! The list `zones`: a cell for each node, however many there are.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_cache::Key;
use pontoon_diagnosis::words::text;
use pontoon_diagnosis::{Cause, Finding, Show, State};
use pontoon_index::fields::{Fields, ZoneFields};
use pontoon_index::row::{List, Row};
use pontoon_model::resource::NODES;

use super::samples::Samples;

pub(super) const KIND: &str = "Zone";

/// The zones of these rows of nodes.
pub(super) fn rows<'r>(
    nodes: impl Iterator<Item = &'r Arc<Row>>,
    samples: &Samples,
) -> Vec<Arc<Row>> {
    let mut zones: BTreeMap<&str, (ZoneFields, Vec<&Row>)> = BTreeMap::new();
    for row in nodes {
        let Fields::Node(node) = &row.fields else { continue };
        let (zone, rows) = zones.entry(text(&node.zone)).or_default();
        if node.is_ready {
            let (cpu, memory) = samples.amounts(&row.name, node);
            zone.cpu.add(cpu);
            zone.memory.add(memory);
        }
        rows.push(row);
    }
    zones.into_iter().map(|(name, (fields, nodes))| row(name, fields, nodes)).collect()
}

fn row(name: &str, mut fields: ZoneFields, mut nodes: Vec<&Row>) -> Arc<Row> {
    nodes.sort_by_key(|node| node.state);
    let cell = |node: &&Row| match node.state {
        State::Failing => 'f',
        State::Warning => 'w',
        State::Pending => 'p',
        State::Unknown => 'u',
        State::Fine => '.',
    };
    fields.cells = nodes.iter().map(cell).collect();
    let is_ready = |node: &&&Row| matches!(&node.fields, Fields::Node(node) if node.is_ready);
    let status = format!("{}/{} ready", nodes.iter().filter(is_ready).count(), nodes.len());
    let worst = nodes.first().and_then(|node| {
        let finding = node.findings.first()?;
        let cause = Cause::Member(node.name.clone(), Box::new(finding.cause.clone()));
        Some(Finding::new(finding.state, Show::Events, cause).since(finding.since))
    });
    let key = Key::new(NODES, None, name);
    let mut row = Row::new(List::Zones, &key, &status, Fields::Zone(Box::new(fields)));
    row.kind = KIND.into();
    row.finish(Vec::from_iter(worst))
}
