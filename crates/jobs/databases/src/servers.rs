//! Finds the running server of a database or of its copy. With a standby, that is the primary.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, copy_name, service_name};
use pontoon_data_wire::database::{DatabaseServer, EngineError};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::one_off::is_one_off;
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::stack::StackName;
use pontoon_services::mounted::Mounted;
use pontoon_stack_types::Stack;
use pontoon_stacks::databases::DatabaseError;
use pontoon_volumes::LostNodes;
use tokio::time::{Instant, sleep, timeout};

use crate::DatabaseHost;
use crate::pair::{PairState, primary_service};

/// How long a server may take to respond. It may be in crash recovery after a reboot.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a tool waits for a pod that is starting, as after a restore.
const POD_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(2));

/// The service of a database or of its copy.
#[derive(Clone, Copy)]
pub(crate) struct ServerLookup<'s> {
    host: &'s DatabaseHost,
    stack: &'s StackName,
    database: &'s DatabaseService,
    is_copy: bool,
}

/// A step that fails with the status 503 is tried again.
pub(crate) fn tool_error(error: EngineError) -> RpcError {
    match error {
        error if error.is_transient() => RpcError::unavailable(error.to_string()),
        error => RpcError::conflict(error.to_string()),
    }
}

pub(crate) fn pair_name(stack: &StackName, database: &str) -> String {
    object_name(&service_name(&stack.name, database))
}

impl DatabaseHost {
    fn pair_of(&self, stack: &StackName, database: &str) -> Option<Arc<PostgresPair>> {
        let name = pair_name(stack, database);
        self.stacks.view.read().get::<PostgresPair>(Some(&stack.namespace), &name).cloned()
    }

    pub(crate) fn pair_state(&self, stack: &StackName, database: &str) -> Option<PairState> {
        self.pair_of(stack, database).map(|pair| self.state_of(Arc::unwrap_or_clone(pair)))
    }

    pub(crate) fn state_of(&self, pair: PostgresPair) -> PairState {
        let lost = LostNodes::new(&self.stacks.volumes);
        PairState {
            is_home_alive: lost.is_alive(&pair.spec.home.node),
            is_peer_alive: lost.is_alive(&pair.spec.peer.node),
            pair,
        }
    }

    /// The Docker name of the service that runs a database's primary now.
    fn serving_name(&self, stack: &StackName, service: &str) -> String {
        let primary = self.pair_of(stack, service).map(|pair| primary_service(&pair, service));
        service_name(&stack.name, primary.as_deref().unwrap_or(service))
    }

    pub(crate) fn is_stack_running(&self, name: &StackName) -> bool {
        let cache = self.stacks.view.read();
        let stack = cache.get::<Stack>(Some(&name.namespace), &name.name);
        stack.is_some_and(|it| it.metadata.deletion_timestamp.is_none() && !it.spec.version.stopped)
    }

    pub(crate) fn server<'s>(
        &'s self,
        stack: &'s StackName,
        database: &'s DatabaseService,
    ) -> ServerLookup<'s> {
        ServerLookup { host: self, stack, database, is_copy: false }
    }

    /// The newest running replica of a service. It may not be ready: a health check can fail
    /// because the server is read-only, or has no tables yet.
    pub(crate) fn pod_of(&self, stack: &StackName, service: &str) -> Option<Arc<Pod>> {
        let pods = self.replicas_of(stack, service).into_iter();
        let running = pods.filter(|pod| pod.phase() == PodPhase::Running);
        running.max_by_key(|pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0))
    }

    fn replicas_of(&self, stack: &StackName, service: &str) -> Vec<Arc<Pod>> {
        let workload = object_name(&self.serving_name(stack, service));
        let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), workload)]);
        let cache = self.stacks.view.read();
        let pods = cache.pods_labelled(&stack.namespace, &labels);
        pods.filter(|pod| pod.is_active() && !is_one_off(pod)).cloned().collect()
    }

    /// The node that has a volume of a service, if no such node responds. With `volume`, the volume
    /// of that name counts instead of the service's own.
    pub(crate) fn lost_node_of(
        &self,
        stack: &StackName,
        service: &str,
        volume: Option<&str>,
    ) -> Option<String> {
        let lost = LostNodes::new(&self.stacks.volumes);
        let name = self.serving_name(stack, service);
        let cache = self.stacks.view.read();
        let found = pontoon_services::named(&cache, &stack.namespace, &name)?;
        let spec = AppService::read(&found.workload, None, &*cache)?;
        Mounted::all(&spec).into_iter().find_map(|mut mounted| {
            if let Some(volume) = volume {
                volume.clone_into(&mut mounted.mount.source);
            }
            let mut nodes = mounted.nodes(&stack.namespace, &cache)?;
            if nodes.iter().any(|node| lost.is_alive(node)) { None } else { nodes.pop_first() }
        })
    }
}

impl ServerLookup<'_> {
    pub(crate) fn copy(self) -> Self {
        Self { is_copy: true, ..self }
    }

    pub(crate) fn service(self) -> String {
        if self.is_copy { copy_name(&self.database.name) } else { self.database.name.clone() }
    }

    pub(crate) fn pod(self) -> Option<Arc<Pod>> {
        self.host.pod_of(self.stack, &self.service())
    }

    pub(crate) fn node(self) -> Option<String> {
        self.pod()?.node_name().map(str::to_owned)
    }

    pub(crate) fn spec(self) -> Result<AppService, RpcError> {
        let name = service_name(&self.stack.name, &self.service());
        let cache = self.host.stacks.view.read();
        let found = pontoon_services::named(&cache, &self.stack.namespace, &name);
        let spec =
            found.and_then(|found| AppService::read(&found.workload, found.service(), &*cache));
        spec.ok_or_else(|| RpcError::unavailable(format!("the service {name} doesn't exist")))
    }

    /// Doesn't wait, and doesn't check that the server responds.
    pub(crate) fn running(self) -> Result<DatabaseServer, RpcError> {
        let pod = self.pod().ok_or_else(|| {
            RpcError::unavailable(format!(
                "the database {} isn't running; see `pontoon status`",
                self.service()
            ))
        })?;
        let DatabaseService { engine, admin, .. } = self.database;
        let server = DatabaseServer::new(&self.host.stacks.volumes.dialer, *engine, &pod);
        let server = server.map_err(tool_error)?;
        Ok(if admin.password.0.is_empty() { server } else { server.with_admin(admin.clone()) })
    }

    fn is_stack_removed(self) -> bool {
        let cache = self.host.stacks.view.read();
        let stack = cache.get::<Stack>(Some(&self.stack.namespace), &self.stack.name);
        stack.is_none_or(|stack| stack.metadata.deletion_timestamp.is_some())
    }

    /// A server may come back after a reboot, but not after `stack rm`, or from a node that was
    /// declared off.
    pub(crate) fn check_may_start(self) -> Result<(), RpcError> {
        if self.is_stack_removed() {
            return Err(DatabaseError::Deleted(self.stack.name.clone()).into());
        }
        let lost = LostNodes::new(&self.host.stacks.volumes);
        let service = self.service();
        match self.host.lost_node_of(self.stack, &service, None) {
            Some(node) if lost.is_off(&node) => {
                lost.check_alive(&node, &format!("the data of {service}"))
            }
            _ => Ok(()),
        }
    }

    /// A pod counts as running for a while after its node has stopped responding.
    pub(crate) fn check_node(self) -> Result<(), RpcError> {
        let service = self.service();
        let Some(node) = self.host.lost_node_of(self.stack, &service, None) else { return Ok(()) };
        LostNodes::new(&self.host.stacks.volumes)
            .check_alive(&node, &format!("the data of {service}"))
    }

    /// Like [`Self::running`], but waits a while for a replica that is about to start.
    pub(crate) async fn started(self) -> Result<DatabaseServer, RpcError> {
        let began = Instant::now();
        let mut backoff = BACKOFF.start();
        while self.pod().is_none()
            && !self.host.replicas_of(self.stack, &self.service()).is_empty()
            && began.elapsed() < POD_TIMEOUT
        {
            sleep(backoff.next_delay()).await;
        }
        self.running()
    }

    /// Like [`Self::started`], but also gives the server a while to accept connections. Without a
    /// health check, a deployment ends before that.
    pub(crate) async fn warmed_up(self) -> Result<DatabaseServer, RpcError> {
        let server = self.started().await?;
        timeout(POD_TIMEOUT, Box::pin(self.responding())).await.unwrap_or(Ok(server))
    }

    /// Ends read-only mode. A server in that mode may not accept connections until then.
    pub(crate) async fn make_writable(self) -> Result<(), RpcError> {
        let began = Instant::now();
        let mut backoff = BACKOFF.start();
        loop {
            let result = match self.running() {
                Ok(server) => server.make_writable().await.map_err(tool_error),
                Err(error) => Err(error),
            };
            let why = match result {
                Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => error.message,
                result => return result,
            };
            self.check_may_start()?;
            if began.elapsed() > START_TIMEOUT {
                return Err(RpcError::conflict(why));
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Waits until the server accepts connections.
    pub(crate) async fn responding(self) -> Result<DatabaseServer, RpcError> {
        let began = Instant::now();
        let mut backoff = BACKOFF.start();
        loop {
            let why = match self.running() {
                Ok(server) => match server.size().await {
                    Err(error) if error.is_transient() => error.to_string(),
                    _ => return Ok(server),
                },
                Err(error) => error.message,
            };
            self.check_may_start()?;
            if began.elapsed() > START_TIMEOUT {
                return Err(RpcError::conflict(why));
            }
            sleep(backoff.next_delay()).await;
        }
    }
}
