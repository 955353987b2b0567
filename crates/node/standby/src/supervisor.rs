//! Keeps a [task](crate::task) for each seat that the node has, or had before the daemon started.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt;
use pontoon_agent_state::Assignments;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{Instrument, info_span};

use crate::blocking;
use crate::files::Membership;
use crate::members::SeatId;
use crate::node::StandbyNode;
use crate::order::seats;
use crate::task::SeatTask;

impl StandbyNode {
    /// Runs until it is dropped, which leaves the servers as they are. Also ends if a task panics.
    pub async fn run(self, mut assignments: watch::Receiver<Arc<Assignments>>) {
        let data_dir = self.data_dir.clone();
        let saved = blocking(move || Ok(Membership::load_all(&data_dir))).await.unwrap_or_default();
        let mut new = Vec::from_iter(saved.into_iter().map(|it| (it.seat.clone(), Some(it))));

        let node = Arc::new(self);
        let mut tasks = JoinSet::new();
        let mut running = BTreeSet::<SeatId>::new();
        loop {
            let newest = assignments.borrow_and_update().clone();
            new.extend(seats(&newest, &node.name).map(|(id, _)| (id, None)));
            drop(newest);
            for (id, membership) in new.drain(..).filter(|(id, _)| running.insert(id.clone())) {
                let span = info_span!("standby", namespace = id.namespace, seat = id.service);
                let task = SeatTask::new(node.clone(), id.clone(), membership);
                tasks.spawn(task.run(assignments.clone()).instrument(span).map(|()| id).boxed());
            }

            tokio::select! {
                changed = assignments.changed() => if changed.is_err() { return },
                Some(ended) = tasks.join_next() => {
                    let Ok(id) = ended else { return };
                    running.remove(&id);
                }
            }
        }
    }
}
