//! Shows the events of a build as BuildKit's vertices.

use std::collections::{BTreeMap, HashMap};
use std::time::SystemTime;

use pontoon_builder::{BuildEvent, StepKind, StepOutcome};
use pontoon_docker_types::id;
use pontoon_image::Digest;

use super::messages::{StatusResponse, Timestamp, Vertex, VertexLog, VertexStatus, signed};

/// The steps that have begun and not ended, each with its transfers.
#[derive(Default)]
pub(in crate::build) struct Vertices(HashMap<u32, (Vertex, BTreeMap<String, VertexStatus>)>);

impl Vertices {
    pub(in crate::build) fn status(&mut self, event: BuildEvent) -> StatusResponse {
        let now: Option<Timestamp> = Some(SystemTime::now().into());
        let mut status = StatusResponse::default();
        match event {
            BuildEvent::Begin { step, text, kind } => {
                let label = match kind {
                    StepKind::Internal => "internal".to_owned(),
                    StepKind::Instruction { label: Some(label), .. } => label,
                    StepKind::Instruction { label: None, .. } => return status,
                };
                // A client shows the steps of all its jobs in one list.
                let digest = Digest::of(id::random().as_bytes()).to_string();
                let vertex = Vertex {
                    digest,
                    name: format!("[{label}] {text}"),
                    started: now,
                    ..Vertex::default()
                };
                status.vertices.push(vertex.clone());
                self.0.insert(step, (vertex, BTreeMap::new()));
            }
            BuildEvent::Output { step, is_stderr, bytes } => {
                let Some((vertex, _)) = self.0.get(&step) else { return status };
                let (vertex, stream) = (vertex.digest.clone(), 1 + i64::from(is_stderr));
                status.logs.push(VertexLog { vertex, timestamp: now, stream, text: bytes });
            }
            BuildEvent::Transfer { step, item, current, total } => {
                let Some((vertex, transfers)) = self.0.get_mut(&step) else { return status };
                let begun = VertexStatus {
                    id: item.clone(),
                    vertex: vertex.digest.clone(),
                    started: now.clone(),
                    ..Default::default()
                };
                let transfer = transfers.entry(item).or_insert(begun);
                (transfer.current, transfer.total) = (signed(current), signed(total.unwrap_or(0)));
                transfer.timestamp = now;
                status.statuses.push(transfer.clone());
            }
            BuildEvent::End { step, outcome } => {
                let Some((mut vertex, transfers)) = self.0.remove(&step) else { return status };
                let completed = |transfer| VertexStatus { completed: now.clone(), ..transfer };
                status.statuses.extend(transfers.into_values().map(completed));

                (vertex.cached, vertex.completed) = (outcome == StepOutcome::Cached, now);
                if let StepOutcome::Failed(message) = outcome {
                    vertex.error = message;
                }
                status.vertices.push(vertex);
            }
        }
        status
    }
}
