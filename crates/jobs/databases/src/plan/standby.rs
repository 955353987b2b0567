//! Plans the commands that add or remove a standby, or change the primary. The planner checks the
//! record. The host then checks the cluster and the servers, and chooses the node.

use pontoon_admin_types::databases::StandbyState;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::tags;
use pontoon_compose::databases::DatabaseService;
use pontoon_controllers::volumes::volume_of_seat;
use pontoon_model::postgres_pair::PAIRS_PROTOCOL;
use pontoon_stack_types::DatabaseEngine;
use pontoon_volumes::LostNodes;

use super::{Plan, Planner, refuse};
use crate::operation::{Change, StandbyChange};
use crate::pair::PairState;
use crate::servers::tool_error;
use crate::standby::facts;
use crate::state::StackState;
use crate::{DatabaseHost, text};

impl Planner<'_> {
    pub(super) fn add_standby(&self, node: Option<&str>) -> Result<Plan, RpcError> {
        let lacks_one = |it: &DatabaseService| {
            it.engine == DatabaseEngine::Postgres && self.state.record(it).standby.is_none()
        };
        let database = self.state.choose(self.name, "PostgreSQL without a standby", lacks_one)?;
        let DatabaseService { name, engine, .. } = database;
        if *engine != DatabaseEngine::Postgres {
            return refuse(format!("a standby needs PostgreSQL, but {name} runs {engine}"));
        }
        if self.state.record(database).standby.is_some() {
            return refuse(format!("{name} already has a standby; see `pontoon db ls`"));
        }
        if self.state.version.preview.is_some() {
            return refuse("the database of a preview can't have a standby");
        }
        if let Some(obstacle) = &database.standby_obstacle {
            return refuse(obstacle.to_string());
        }
        self.state.check_running()?;
        let node = node.unwrap_or_default().to_owned();
        Ok(self.change_own(database, Change::Standby(StandbyChange::Add { node })))
    }

    /// For the commands on a database that has a standby.
    pub(super) fn change_standby(&self, change: StandbyChange) -> Result<Plan, RpcError> {
        let is_forced = matches!(change, StandbyChange::Force { .. });
        let has_one = |it: &DatabaseService| {
            self.state.record(it).standby.is_some()
                || (is_forced && self.state.forgotten.contains(&it.name))
        };
        let database = self.state.choose(self.name, "database with a standby", has_one)?;
        if !has_one(database) {
            return refuse(format!("{} has no standby; see `pontoon db ls`", database.name));
        }
        self.state.check_running()?;
        Ok(self.change_own(database, Change::Standby(change)))
    }
}

impl DatabaseHost {
    /// Completes a plan with the nodes that it is about, and with what the user must confirm.
    pub(super) async fn plan_standby(
        &self,
        state: &StackState,
        plan: &mut Plan,
        node_is_off: bool,
    ) -> Result<(), RpcError> {
        let name = plan.operation.database.service.clone();
        let pair = self.pair_state(&state.name, &name);
        let needed = || {
            let why = format!("the standby of {name} is still being deployed; try again");
            pair.as_ref().ok_or_else(|| RpcError::conflict(why))
        };
        match &mut plan.operation.change {
            Change::Standby(StandbyChange::Add { node }) => {
                plan.loss = self.check_new_standby(state, state.database(&name)?, node).await?;
            }
            Change::Standby(StandbyChange::Remove) => {
                plan.loss = Some(removal_effect(&name, pair.as_ref())?);
            }
            Change::Standby(StandbyChange::Switchover { node }) => {
                *node = switchover_target(&name, needed()?)?;
            }
            Change::Standby(StandbyChange::Force { node, term }) => {
                let pair = needed()?;
                *node = forced_target(state, &name, pair, node)?;
                *term = pair.term();
                let node = node.clone();
                let other = &pair.pair.other_seat(&node).node;
                plan.off_node = self.node_to_declare_off(other, &name, node_is_off)?;
                plan.loss = Some(forced_loss(&name, pair, &node));
                if pair.pair.is_forgotten() {
                    self.check_forgotten_volume(pair, &node)?;
                    plan.operation.change = Change::Standby(StandbyChange::Keep { node });
                }
            }
            Change::Data(change) if change.replaces_data() => {
                let Some(pair) = &pair else { return Ok(()) };
                let is_in_doubt = pair.pair.status.recovery.is_some() && !pair.choices().is_empty();
                if is_in_doubt {
                    return refuse(format!(
                        "it's unknown which server of {name} has the newest data; first run {}",
                        text::command("failover --force", &name, &state.name)
                    ));
                }
                if !pair.is_primary_at_home() && !pair.is_peer_alive && pair.is_home_alive {
                    return refuse(format!(
                        "the primary of {name} is on node {}, which doesn't respond; wait for the \
                         failover, or first run {}",
                        pair.primary_node(),
                        text::command("failover --force", &name, &state.name)
                    ));
                }
                if let Some(loss) = &mut plan.loss {
                    loss.push_str(" Its standby is rebuilt, and can't take over until then.");
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A restored store learns of a node's named volumes again, but not of a claim.
    fn check_forgotten_volume(&self, state: &PairState, node: &str) -> Result<(), RpcError> {
        let seat = &state.pair.spec.peer;
        if seat.node != node
            || volume_of_seat(&self.stacks.view.read(), &state.pair, seat).is_some()
        {
            return Ok(());
        }
        refuse(format!(
            "the restored cluster state lacks the volume {} on node {node}; restore a newer state \
             with `pontoon store snapshot restore`, or give up that data with `--node {}`",
            seat.volume, state.pair.spec.home.node
        ))
    }

    /// The other server may still acknowledge commits for the clients that can reach it.
    fn node_to_declare_off(
        &self,
        node: &str,
        database: &str,
        node_is_off: bool,
    ) -> Result<Option<String>, RpcError> {
        match LostNodes::new(&self.stacks.volumes).check_stopped(node, database) {
            Err(_) if node_is_off => Ok(Some(node.to_owned())),
            result => result.map(|()| None),
        }
    }

    /// Chooses the node if it is empty, and returns the warnings.
    async fn check_new_standby(
        &self,
        state: &StackState,
        database: &DatabaseService,
        node: &mut String,
    ) -> Result<Option<String>, RpcError> {
        self.check_versions()?;
        let name = &database.name;
        let lookup = self.server(&state.name, database);
        lookup.check_node()?;
        let server = lookup.warmed_up().await?;
        let primary = lookup.node().unwrap_or_default();
        let nodes = self.standby_nodes(&state.name.namespace, database, &lookup.spec()?)?;
        if node.is_empty() {
            *node = nodes.choose(&primary, &[])?;
        }
        nodes.check(&primary, node)?;

        let found = tokio::try_join!(server.standby_facts(), server.unlogged_tables());
        let (found, unlogged_tables) = found.map_err(tool_error)?;
        let obstacles = facts::obstacles(&found);
        if !obstacles.is_empty() {
            return refuse(format!("{name} can't have a standby:\n- {}", obstacles.join("\n- ")));
        }

        let mut warnings = facts::warnings(&found, unlogged_tables);
        let seats = [primary.as_str(), node.as_str()];
        let needed = Vec::from_iter(seats.into_iter().filter(|it| !nodes.has_quorum_without(it)));
        if !needed.is_empty() {
            warnings.push(format!(
                "The managers have no quorum without node {}. If it fails, {name} accepts no \
                 writes until it is back. Automatic failover needs three managers; see `pontoon \
                 node promote`.",
                needed.join(" or ")
            ));
        }
        let effect = format!("This adds a standby of {name} on node {node}.");
        Ok((!warnings.is_empty()).then(|| format!("{effect} {}", warnings.join(" "))))
    }

    /// An older node would keep its clients connected to a former primary.
    fn check_versions(&self) -> Result<(), RpcError> {
        let members = self.stacks.volumes.gossip_members.borrow().clone();
        let old = members.iter().find(|it| is_alive(it) && tags::protocol(it) < PAIRS_PROTOCOL);
        if let Some(old) = old {
            return refuse(format!(
                "node {} runs a version of Pontoon without standbys; upgrade all nodes first",
                old.name
            ));
        }
        if self.store().protocol() < PAIRS_PROTOCOL {
            return refuse(
                "this command works one hour after all managers are upgraded; see the protocol \
                 version in `pontoon status`",
            );
        }
        Ok(())
    }
}

fn removal_effect(name: &str, pair: Option<&PairState>) -> Result<String, RpcError> {
    let effect = format!(
        "This removes the standby of {name}, so the database no longer survives the loss of its \
         node."
    );
    let Some(pair) = pair else { return Ok(effect) };
    if !pair.is_serving() && pair.can_fail_over() {
        return refuse(format!(
            "the standby of {name} is taking over from the primary; try again when `pontoon db ls` \
             shows the new roles"
        ));
    }
    if !pair.is_serving() {
        return refuse(format!(
            "the primary of {name} is down, so the standby may have the only copy of its data; \
             bring back the server on node {}, or see `pontoon db failover --force`",
            pair.primary_node()
        ));
    }
    Ok(if pair.is_primary_at_home() {
        effect
    } else if pair.needs_peer_data() {
        format!("{effect} It keeps its data, and restarts on node {}.", pair.primary_node())
    } else {
        format!("{effect} It first switches over to node {}.", pair.standby_node())
    })
}

fn switchover_target(name: &str, pair: &PairState) -> Result<String, RpcError> {
    match pair.state() {
        StandbyState::Ready => Ok(pair.standby_node().to_owned()),
        state => refuse(format!(
            "the standby of {name} can't take over now ({}); try again when `pontoon db ls` shows \
             it as ready",
            state.name()
        )),
    }
}

/// `asked` is the user's choice, or empty.
fn forced_target(
    state: &StackState,
    name: &str,
    pair: &PairState,
    asked: &str,
) -> Result<String, RpcError> {
    if !pair.is_stuck() {
        return refuse(format!(
            "the primary of {name} works; to swap the roles without losing a commit, run {}",
            text::command("switchover", name, &state.name)
        ));
    }
    // An earlier command has chosen a forgotten pair's copy, but hasn't finished.
    let chosen = (pair.pair.is_forgotten() && pair.pair.is_released()).then(|| pair.primary_node());
    let choices = chosen.map_or_else(|| pair.choices(), |node| vec![node]);
    let target = match asked {
        "" => chosen.or_else(|| pair.best_candidate()),
        _ => choices.contains(&asked).then_some(asked),
    };
    if let Some(node) = target {
        return Ok(node.to_owned());
    }

    if choices.is_empty() {
        return refuse(format!(
            "no server of {name} runs with a complete copy of its data; start node {}, or see \
             `pontoon db restore`",
            pair.primary_node()
        ));
    }
    let why = match asked {
        "" => format!("it's unknown which server of {name} has the newest data"),
        _ => format!("node {asked} has no copy of {name} that can take over"),
    };
    refuse(format!("{why}; choose one with `--node {}`", choices.join("` or `--node ")))
}

fn forced_loss(name: &str, pair: &PairState, node: &str) -> String {
    if pair.pair.is_forgotten() {
        let other = pair.pair.other_seat(node);
        return format!(
            "{name} goes on with the data on node {node}, and without a standby. The app loses any \
             commits that only node {} has. Its volume {} is kept.",
            other.node, other.volume
        );
    }
    let commits = match pair.pair.status.alone_since {
        Some(time) => format!("any commit since {time:.0}"),
        None => "commits".to_owned(),
    };
    format!(
        "This makes the server on node {node} the primary of {name}. It may lack {commits} that \
         the app saw as successful, and the app then loses those. If node {} returns, its data is \
         replaced too.",
        pair.pair.other_seat(node).node
    )
}
