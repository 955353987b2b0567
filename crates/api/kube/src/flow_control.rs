//! Flow control (API Priority and Fairness): a FlowSchema assigns each request to a priority level,
//! in which it waits for a seat. Each manager has its own seats.
//!
//! A request keeps its seat until its response begins, so an open watch has none. It also gives it
//! up after [`SEAT_TIME`]: what takes that long waits for something else, such as a webhook, and
//! that webhook's own requests must not wait for it in turn.

mod configuration;
mod queues;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::{HeaderName, Method, Request, Response};
use parking_lot::{Mutex, MutexGuard, RwLock};
use pontoon_apiserver::{Informer, InformerUpdate, Objects};
use pontoon_http::Body;
use pontoon_model::flow_control::{CATCH_ALL, EXEMPT, FlowRequest};
use pontoon_model::resource::{FLOW_SCHEMAS, PRIORITY_LEVEL_CONFIGURATIONS};
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::authorize::Attributes;
use crate::metrics_group;
use crate::path::ApiRoute;
use crate::query::KubeQuery;
use crate::{call, respond};
use configuration::{Configuration, Schema};
use queues::{Queues, Ticket};

/// The longest that a request keeps its seat.
const SEAT_TIME: Duration = Duration::from_secs(1);
/// The longest that it waits for one: a quarter of its deadline, as in Kubernetes.
const WAIT_TIME: Duration = Duration::from_secs(15);
/// Clients that see these stop limiting their own rate.
const UID_HEADERS: [&str; 2] =
    ["x-kubernetes-pf-flowschema-uid", "x-kubernetes-pf-prioritylevel-uid"];

/// The flow control of one manager.
#[derive(Default)]
pub(crate) struct FlowControl {
    /// The one that wins first.
    schemas: RwLock<Vec<Arc<Schema>>>,
    seats: Mutex<Seats>,
    /// Clients cannot foresee the hashes, and so cannot choose the queues of another flow.
    hasher: RandomState,
}

#[derive(Default)]
struct Seats {
    queues: Queues,
    waiting: HashMap<Ticket, oneshot::Sender<()>>,
}

/// The requests that share a hand of queues.
pub(crate) struct Flow {
    schema: Option<Arc<Schema>>,
    hash: u64,
}

/// Keeps a request's seat, or its place in a queue, until it is dropped.
struct Place<'p> {
    control: &'p FlowControl,
    level: &'p str,
    ticket: Ticket,
}

impl FlowControl {
    /// Follows the stored schemas and levels until `shutdown` is cancelled. Requires a tokio
    /// runtime.
    pub(crate) fn start(objects: &Objects, shutdown: &CancellationToken) -> Arc<Self> {
        let control = Arc::new(Self::default());
        control.configure(&Configuration::default());
        let watched = [FLOW_SCHEMAS, PRIORITY_LEVEL_CONFIGURATIONS];
        tokio::spawn(
            Arc::clone(&control).follow(Informer::of(objects, &watched, shutdown)).boxed(),
        );
        control
    }

    async fn follow(self: Arc<Self>, mut informer: Informer) {
        let (mut stored, mut is_synced) = (Configuration::default(), false);
        while let Some(update) = informer.next().await {
            match update {
                InformerUpdate::Change(change) => match &change.object {
                    Some(object) => stored.insert(object),
                    None => stored.remove(change.resource == FLOW_SCHEMAS, &change.name),
                },
                InformerUpdate::Synced => is_synced = true,
                InformerUpdate::Registry(_)
                | InformerUpdate::Progress(..)
                | InformerUpdate::Listed(_) => {}
            }
            if is_synced {
                self.configure(&stored);
            }
        }
    }

    fn configure(&self, stored: &Configuration) {
        let (limits, schemas) = (stored.limits(), stored.schemas());
        let mut seats = self.lock();
        let seated = seats.queues.configure(&limits);
        seats.wake(seated);
        *self.schemas.write() = schemas;
    }

    /// The flow of a request.
    pub(crate) fn classify<B>(
        &self,
        identity: &Identity,
        route: Option<&ApiRoute>,
        request: &Request<B>,
    ) -> Flow {
        let Attributes { verb, group, resource, subresource, namespace, path, .. } =
            attributes(route, request);
        let (user, groups, api_group) = (&identity.user, &identity.groups, group);
        let request =
            FlowRequest { user, groups, verb, api_group, resource, subresource, namespace, path };
        let schemas = self.schemas.read();
        let schema = schemas.iter().find(|schema| request.matches(&schema.spec));
        let schema = schema.or_else(|| schemas.iter().find(|schema| &*schema.name == CATCH_ALL));
        let flow = schema.map(|schema| (&schema.name, request.distinguisher(&schema.spec)));
        Flow { schema: schema.cloned(), hash: self.hasher.hash_one(flow) }
    }

    /// Runs the handler of a request once it has a seat; 429 if it gets none.
    pub(crate) async fn serve(
        &self,
        flow: &Flow,
        mut handler: Pin<&mut impl Future<Output = Result<Response<Body>, Status>>>,
    ) -> Response<Body> {
        let level = flow.schema.as_ref().map_or(EXEMPT, |schema| &*schema.level);
        let response = if level == EXEMPT {
            handler.await
        } else if let Some(place) = self.take_seat(level, flow.hash).await {
            let early = timeout(SEAT_TIME, handler.as_mut()).await;
            drop(place);
            match early {
                Ok(response) => response,
                Err(_) => handler.await,
            }
        } else {
            let message =
                format!("too many requests in the priority level {level}, please try again later");
            let retry_after_seconds = 1;
            Err(Status::too_many_requests(message, retry_after_seconds))
        };
        flow.name_in(response.unwrap_or_else(|status| respond::status(&status)))
    }

    async fn take_seat<'p>(&'p self, level: &'p str, flow: u64) -> Option<Place<'p>> {
        let (place, turn) = {
            let mut seats = self.lock();
            let ticket = seats.queues.arrive(level, flow)?;
            let turn = ticket.has_to_wait().then(|| {
                let (sender, turn) = oneshot::channel();
                seats.waiting.insert(ticket, sender);
                turn
            });
            (Place { control: self, level, ticket }, turn)
        };
        if let Some(turn) = turn {
            timeout(WAIT_TIME, turn).await.ok()?.ok()?;
        }
        Some(place)
    }

    fn lock(&self) -> MutexGuard<'_, Seats> {
        self.seats.lock()
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut seats = self.control.lock();
        seats.waiting.remove(&self.ticket);
        let seated = seats.queues.finish(self.level, self.ticket);
        seats.wake(seated);
    }
}

impl Seats {
    fn wake(&mut self, seated: Vec<Ticket>) {
        for sender in seated.iter().filter_map(|ticket| self.waiting.remove(ticket)) {
            // A request that has just given up frees the seat with its `Place`.
            sender.send(()).ok();
        }
    }
}

impl Flow {
    /// The response with the UIDs of the flow's schema and level.
    pub(crate) fn name_in(&self, mut response: Response<Body>) -> Response<Body> {
        let uids = self.schema.iter().flat_map(|schema| schema.uids.iter().flatten());
        for (name, uid) in UID_HEADERS.into_iter().zip(uids) {
            response.headers_mut().insert(HeaderName::from_static(name), uid.clone());
        }
        response
    }
}

/// What a request asks for. One that will be refused for its method counts as `get`.
fn attributes<'r, B>(route: Option<&'r ApiRoute>, request: &'r Request<B>) -> Attributes<'r> {
    match route {
        Some(ApiRoute::Objects(target)) => {
            let is_list = target.name.is_none() && request.method() == Method::GET;
            let query = request.uri().query().filter(|_| is_list);
            let query = query.and_then(|query| KubeQuery::parse(query).ok()).unwrap_or_default();
            let verb = call::verb(request.method(), target, &query);
            Attributes::of_target(verb.unwrap_or("get"), target)
        }
        Some(ApiRoute::Aggregated(target)) if !target.is_document() => {
            let query = KubeQuery::parse(request.uri().query().unwrap_or_default());
            let verb = target.verb(request.method(), &query.unwrap_or_default());
            Attributes::of_aggregated(verb.unwrap_or("get"), target)
        }
        Some(ApiRoute::Review { review, namespace }) => Attributes {
            group: review.group,
            resource: review.plural,
            namespace: namespace.as_deref().unwrap_or_default(),
            ..Attributes::of_verb("create")
        },
        Some(ApiRoute::ResourceMetrics(target)) => Attributes {
            group: metrics_group::GROUP,
            resource: target.resource.plural,
            namespace: target.namespace.as_deref().unwrap_or_default(),
            ..Attributes::of_verb(if target.name.is_some() { "get" } else { "list" })
        },
        Some(ApiRoute::ComponentStatuses(name)) => Attributes::of_components(name.as_deref()),
        _ => Attributes { path: Some(request.uri().path()), ..Attributes::of_verb("get") },
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use futures::poll;
    use http::StatusCode;

    use super::queues::LevelLimits;
    use super::*;

    /// A level with one seat and one place in a queue, and a flow in it.
    fn narrow() -> (FlowControl, Flow) {
        let control = FlowControl::default();
        control.configure(&Configuration::default());
        let limits = LevelLimits {
            nominal: 1,
            queues: 1,
            hand_size: 1,
            queue_length: 1,
            ..LevelLimits::default()
        };
        control.lock().queues.configure(&[(Arc::from(CATCH_ALL), limits)].into());
        let flow = control.classify(&Identity::new("ann", []), None, &Request::new(()));
        (control, flow)
    }

    /// The status of a request whose handler does this work.
    async fn send(control: &FlowControl, flow: &Flow, work: impl Future<Output = ()>) -> u16 {
        let handler = pin!(work.map(|()| Ok(respond::text(StatusCode::OK, "ok"))));
        control.serve(flow, handler).await.status().as_u16()
    }

    #[tokio::test]
    async fn requests_wait_for_a_seat_and_free_it_however_they_end() {
        let (control, flow) = narrow();
        let has_run = Cell::new(false);
        let mut hanging = Box::pin(send(&control, &flow, std::future::pending()));
        let mut impatient = Box::pin(send(&control, &flow, async { has_run.set(true) }));
        assert!(poll!(&mut hanging).is_pending() && poll!(&mut impatient).is_pending());
        assert_eq!(send(&control, &flow, async {}).await, 429);
        drop(impatient);
        let mut patient = Box::pin(send(&control, &flow, async {}));
        assert!(poll!(&mut patient).is_pending());
        drop(hanging);
        assert_eq!(patient.await, 200);
        assert!(!has_run.get() && control.lock().waiting.is_empty());
    }

    #[tokio::test]
    async fn a_request_can_wait_for_a_webhook_that_needs_its_seat() {
        let (control, flow) = narrow();
        let webhook = async { assert_eq!(send(&control, &flow, async {}).await, 200) };
        assert_eq!(send(&control, &flow, webhook).await, 200);
    }
}
