//! The list of stories. A story prepares a stack, and then runs a command that gets a fault.

mod backups;
mod databases;
mod lost_nodes;
mod takeovers;
mod volumes;

use futures::future::LocalBoxFuture;

use crate::cluster::SimulatedCluster;
use crate::faults::Fault;
use crate::user::User;

pub(crate) struct Story {
    pub name: &'static str,
    /// The most steps that one of its commands takes. A fault can come at any of them.
    pub steps: u64,
    pub seeds_in_ci: &'static [u64],
    pub run: fn(&User) -> LocalBoxFuture<'_, ()>,
}

pub(crate) fn all() -> impl Iterator<Item = &'static Story> {
    [
        volumes::STORIES,
        takeovers::STORIES,
        databases::STORIES,
        backups::STORIES,
        lost_nodes::STORIES,
    ]
    .into_iter()
    .flatten()
}

impl Story {
    pub(crate) fn fault(&self, seed: u64) -> Fault {
        Fault::of_seed(seed, self.steps)
    }

    pub(crate) async fn play(&self, seed: u64) {
        let user = User::new(SimulatedCluster::start().await, self.fault(seed), self.steps);
        (self.run)(&user).await;
    }
}
