//! Simulated nodes, to measure the managers of a large cluster.
//!
//!     simulated_nodes MANAGER TOKEN PODS_PER_NODE [--events]
//!
//! MANAGER is the address of a manager's port, and TOKEN a worker's join token. The nodes have the
//! addresses from 198.18.0.1 on, all of which must lead here. Each line of input is a command, and
//! is answered at once by a line of JSON with the [`Status`]:
//!
//! - `join COUNT` begins to join further nodes.
//! - `power-off NUMBER…` stops these nodes. The caller must drop the packets to their addresses.
//! - `status` does nothing.
//!
//! Each node has its own certificate, connection and stream of assignments, and changes to another
//! manager as real nodes do. It reports its status and usage, a pod as running or gone after a
//! second, and with `--events` the events of each container.
//!
//! Not simulated:
//!
//! - Containers, volumes, the pod network, its probes, and the trial of the network before a join.
//! - The stream of Consul's checks, which is idle on a node without registered services.
//! - The tokens of pods, and the statuses before a pod runs and after it has stopped.
//! - Gossip among the simulated nodes: [`pontoon_gossip::simulated`] computes its delays. A joining
//!   node exchanges states with one manager instead of all.
//! - Reading what all nodes receive. Only node 0 does that, so it must keep its power.
//! - A full list of DNS records after a stream has broken in the middle of their changes.
//! - The silence of open connections: a node without power closes its own. Managers conclude
//!   nothing from that.

mod fleet;
mod node;
mod node_api;
mod pods;
mod reports;
mod status;

use std::error::Error;
use std::sync::Arc;

use tokio::sync::mpsc;

use fleet::Fleet;
use reports::NodeOptions;
use status::Status;

/// The allocator of real nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: simulated_nodes MANAGER TOKEN PODS_PER_NODE [--events]";

type Res<T> = Result<T, Box<dyn Error + Send + Sync>>;

// One thread, which leaves the most CPU time to the managers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Res<()> {
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let sends_events = arguments.pop_if(|last| last == "--events").is_some();
    let [manager, token, pods_max] = arguments.as_slice() else { return Err(USAGE.into()) };
    let options = NodeOptions { pods_max: pods_max.parse()?, sends_events };
    let fleet = Fleet::start(manager.parse()?, token.parse()?, options).await?;

    let (sender, mut commands) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().try_for_each(|line| sender.blocking_send(line))
    });
    while let Some(command) = commands.recv().await {
        println!("{}", serde_json::to_string(&execute(&fleet, &command?)?)?);
    }
    Ok(())
}

fn execute(fleet: &Arc<Fleet>, command: &str) -> Res<Status> {
    match command.split_whitespace().collect::<Vec<_>>().as_slice() {
        ["join", count] => fleet.grow(count.parse()?),
        ["power-off", numbers @ ..] => {
            for number in numbers {
                fleet.power_off(number.parse()?)?;
            }
        }
        ["status"] => {}
        _ => return Err(format!("{command:?} is none of join, power-off and status").into()),
    }
    Ok(fleet.status())
}

/// Ends the process if a task has failed without which the measurement would be wrong.
fn exit_on_error(task: &str, result: Result<(), impl std::fmt::Display>) {
    if let Err(error) = result {
        eprintln!("{task}: {error}");
        std::process::exit(1);
    }
}
