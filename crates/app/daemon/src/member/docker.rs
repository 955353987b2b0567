//! Docker's API on a member: its membership status, and the requests that managers forward to it.

use std::sync::Arc;

use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use pontoon_agent_state::Assignments;
use pontoon_api_docker::{DockerServer, dialect, forward};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::rpc::RpcError;
use pontoon_databases::DatabaseHost;
use pontoon_dialect::DialectContext;
use pontoon_distribution::changes::ImageNode;
use pontoon_docker_swarm::{SwarmManager, SwarmMembership, SwarmState, SwarmTrust};
use pontoon_docker_types::error::DockerError;
use pontoon_engine::{containers, mirrors, volumes};
use pontoon_http::Body;
use pontoon_services::ClusterAccess;
use pontoon_stacks::StackHost;

use super::ClusterMember;
use super::stacks::{self, StackServices};

impl ClusterMember {
    /// The parts of this member that APIs use.
    pub(crate) fn context(&self) -> &DialectContext {
        &self.inner.context
    }

    /// Accepts requests for Docker's API from managers, and records events for it, until this
    /// member stops. Does nothing from the second time on.
    pub(crate) fn serve_docker(&self, server: DockerServer) {
        if self.inner.docker.set(server.clone()).is_err() {
            return;
        }
        self.spawn_until_stop(containers::follow(server.engine(), self.agent().clone()));
        let inputs = (self.clone(), server.clone());
        self.context().supervise("volume-records", inputs, |(member, server)| {
            member.keep_volume_records(server)
        });
        if let Some(manager) = &self.inner.manager {
            let inputs = (server.clone(), manager.store.leadership());
            self.context().supervise("docker-events", inputs, |(server, leadership)| {
                server.follow_leader(leadership)
            });
            let inputs = (server, manager.view.clone());
            self.context().supervise("docker-events", inputs, |(server, view)| async move {
                // Wait for the initial list: objects that exist already are not events.
                view.wait_until_synced().await;
                server.follow_cluster(view).await;
            });
        }
    }

    /// On a manager, serves builds, the registry and the shared part of the admin API, and runs the
    /// leader's jobs, until this member stops. Does nothing from the second time on.
    pub(crate) fn serve_deployments(
        &self,
        server: &DockerServer,
        images: Arc<dyn ImageNode>,
        daemon: Arc<dyn pontoon_admin::Daemon>,
    ) {
        let (context, is_first) = (self.context(), self.inner.docker.get().is_none());
        let Some(manager) = context.manager.clone().filter(|_| is_first) else { return };
        let (Some(own), Ok(volumes)) = (&self.inner.manager, self.volumes()) else { return };
        let Ok(backups) = self.backups() else { return };

        self.spawn_until_stop(pontoon_admin::share(daemon, &*manager.kube));
        self.spawn_until_stop(pontoon_registry::run(
            manager.clone(),
            Arc::clone(&images),
            context.membership.cluster_ports.kube,
        ));

        let access = ClusterAccess { objects: manager.objects.clone(), view: manager.view.clone() };
        let host = Arc::new(StackHost {
            reader: stacks::reader(&self.inner.config, &manager.view),
            objects: manager.objects.recording_deployments(pontoon_notify::describe_deployment),
            view: manager.view.clone(),
            node: context.membership.node.clone(),
            address: match self.inner.config.public_address {
                Some(address) => address.into(),
                None => context.membership.addresses().public,
            },
            images,
            volumes,
            services: Box::new(StackServices {
                server: server.clone(),
                access,
                dialer: own.dialer.clone(),
            }),
            stop: context.stop.clone(),
        });
        let databases = Arc::new(DatabaseHost::new(Arc::clone(&host), backups));
        self.spawn_until_stop(pontoon_deploy::serve(
            &manager,
            &own.stack_guard,
            Arc::clone(&host),
            Arc::clone(&databases),
            server.builder().clone(),
        ));
        self.start_leader_jobs(host, databases);
    }

    /// Keeps a mirror in the cluster for each container of `docker run`, until this member stops.
    pub(super) async fn keep_mirrors(self) {
        let context = self.context().clone();
        let ask_manager: Box<mirrors::AskManager> = Box::new(move |request| {
            let context = context.clone();
            Box::pin(async move {
                dialect::request(&context, request).await.map_err(|error| {
                    let status = StatusCode::from_u16(error.status);
                    DockerError::new(status.unwrap_or(StatusCode::BAD_GATEWAY), error.message)
                })
            })
        });

        let (agent, assignments) = (self.agent().clone(), self.inner.assignments.clone());
        mirrors::run(ask_manager, agent, assignments).await;
    }

    /// Keeps a record in the cluster for each named volume, until this member stops.
    async fn keep_volume_records(self, server: DockerServer) {
        let context = self.context().clone();
        let report: Box<volumes::ReportVolumes> = Box::new(move |reports| {
            let context = context.clone();
            Box::pin(async move {
                let answers = dialect::report_volumes(&context, reports).await;
                answers.map_err(|error| DockerError::unavailable(error.message))
            })
        });

        let (agent, assignments) = (self.agent().clone(), self.inner.assignments.clone());
        volumes::run(report, server.engine().clone(), agent, assignments).await;
    }

    /// Handles a request for Docker's API that a manager has forwarded.
    pub(super) async fn handle_forwarded_docker(
        &self,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let Some(server) = self.inner.docker.get() else {
            return RpcError::unavailable("this node is starting; try again").into_response();
        };
        forward::receive(server, request).await
    }

    /// The node's membership of the cluster.
    pub(crate) fn swarm_membership(&self) -> SwarmMembership {
        let (membership, inner) = (self.membership(), &self.inner);
        let assignments = inner.assignments.borrow().clone();
        let raft_members = inner.manager.as_ref().map(|manager| manager.store.members());
        let raft_members = raft_members.unwrap_or_default();
        let gossip_members = inner.gossip.members();
        let managers = membership.managers.iter().map(|manager| {
            let is_seen = |name: &str| {
                gossip_members.borrow().iter().any(|member| member.name == name && is_alive(member))
            };
            let leads = raft_members.iter().any(|m| m.is_leader && m.member.name == manager.name);
            SwarmManager {
                name: manager.name.clone(),
                uid: node_uid(&assignments, &manager.name),
                address: manager.address,
                is_leader: leads,
                is_reachable: manager.name == membership.node || is_seen(&manager.name),
            }
        });
        let managers = managers.collect();
        let quorum_problem = inner.manager.as_ref().and_then(|manager| manager.quorum.problem());
        let mut warnings = self.agent().problems();
        warnings.extend(self.problem());
        warnings.extend(inner.manager.as_ref().and_then(|manager| manager.quorum.warning()));
        let (subject, public_key) = membership.credentials.current_ca().unwrap_or_default();
        SwarmMembership {
            state: SwarmState::Active,
            is_manager: membership.role == NodeRole::Manager,
            error: quorum_problem.unwrap_or_default(),
            warnings,
            uid: node_uid(&assignments, &membership.node),
            address: Some((membership.addresses().public, membership.ports.manager).into()),
            data_path_port: membership.cluster_ports.vxlan,
            managers,
            trust: SwarmTrust {
                root_pem: membership.credentials.ca_pem.clone(),
                subject,
                public_key,
            },
            node: membership.node,
        }
    }
}

/// The uid of a Node object; empty until a manager has sent it.
fn node_uid(assignments: &Assignments, name: &str) -> String {
    let own = assignments.node.as_ref();
    let own = own.filter(|node| node.metadata.name.as_deref() == Some(name));
    let node = own.or_else(|| assignments.nodes.get(name));
    node.and_then(|node| node.metadata.uid.clone()).unwrap_or_default()
}
