//! `/pontoon/v1/projects/`: understands the projects of clients, which only send files.
//! [`pontoon_stack_types::requests`] has the orders, after which the CLI writes the stack. Only
//! [`deploy`] and [`repository`] write objects, in the user's name.

mod caller;
mod catalog;
mod deploy;
mod lists;
mod plain;
mod repository;
mod session;
mod stored;
mod templates;
mod versions;

use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use pontoon_apiserver::AdmissionNotes;
use pontoon_build_wire::{EARLY_ANSWERS_HEADER, PROJECT_PROTOCOL, ProjectClient};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_dialect::MountedApi;
use pontoon_http::Body;
use pontoon_model::stack::LABEL_STACK;
use pontoon_rbac::Identity;
use pontoon_stack_types::catalog::{CATALOG_PATH, ImportOrder};
use pontoon_stack_types::requests::{
    CommitOrder, DockerfileOrder, EnvFileOrder, GitCheck, NameOrder, OutlineOrder, PROJECTS_PATH,
    ProjectOrder, PromoteOrder, ScanOrder, TemplateOrder, UnusedVariablesOrder, VersionOrder,
};
use pontoon_stack_types::{RETAINED_LIST, UPDATES_LIST};
use pontoon_stacks::StackHost;

use self::caller::Caller;
pub(crate) use self::caller::stack_of;
use self::session::Session;
pub(crate) use self::versions::is_unused;
use crate::builds::RemoteBuilds;
use crate::upgrade;

/// The most orders of one user at a time, and of a kind that may fetch a repository.
const ORDERS_MAX: usize = 16;
const FETCHES_MAX: usize = 4;
/// The most orders of all users but root. Each keeps its files in memory.
const TOTAL_MAX: usize = 64;

/// The user and the kind of an order that runs.
type Turn = (String, &'static str);

pub(crate) struct Projects {
    builds: Arc<RemoteBuilds>,
    host: Arc<StackHost>,
    turns: Turns,
}

impl MountedApi for Projects {
    fn serve(
        self: Arc<Self>,
        user: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        // The audit log leaves out the query.
        let stack = stack_of(request.uri()).ok().filter(|stack| !stack.name.is_empty());
        let name = stack.map(|stack| format!("{}/{:.63}", stack.namespace, stack.name));
        let mut notes = AdmissionNotes::default();
        notes.audit.extend(name.map(|name| (LABEL_STACK.to_owned(), name)));

        Box::pin(async move {
            let response = self.handle(user, request).await;
            let mut response = response.unwrap_or_else(RpcError::into_response);
            response.extensions_mut().insert(notes);
            response
        })
    }
}

impl Projects {
    pub(crate) fn new(builds: Arc<RemoteBuilds>, host: Arc<StackHost>) -> Self {
        Self { builds, host, turns: Turns::default() }
    }

    async fn handle(
        &self,
        user: Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, RpcError> {
        if user.is_anonymous() {
            return Err(RpcError::new(StatusCode::UNAUTHORIZED, "Unauthorized"));
        }
        let (is_read, uri) = (request.method() == Method::GET, request.uri().clone());
        let (builds, host) = (Arc::clone(&self.builds), Arc::clone(&self.host));
        let caller = Caller { user, stack: stack_of(&uri)?, builds, host };

        let kind = uri.path().strip_prefix(PROJECTS_PATH).unwrap_or_default();
        if let Some(app) = kind.strip_prefix(CATALOG_PATH) {
            return self.serve_catalog(caller, app, request).await;
        }
        if plain::is_plain(&request) {
            return Box::pin(self.serve_plain(caller, kind, request)).await;
        }
        match kind {
            "problems" if is_read => Ok(json(&lists::problems(&caller).await?)),
            "templates" if is_read => {
                let _turn = self.turn_of(&caller, "templates")?;
                Ok(json(&lists::templates(&caller).await?))
            }
            UPDATES_LIST if is_read => {
                let caller = caller.with_stack()?;
                let _turn = self.turn_of(&caller, UPDATES_LIST)?;
                Ok(json(&lists::updates(&caller).await?))
            }
            RETAINED_LIST if is_read => {
                Ok(json(&lists::retained_variables(&caller.with_stack()?).await?))
            }
            deploy::KIND | repository::KIND | GitCheck::KIND => {
                Box::pin(self.serve_input(caller.with_stack()?, kind, request)).await
            }
            NameOrder::KIND => self.accept(caller.with_any_stack().await?, request, versions::name),
            VersionOrder::KIND => self.accept(caller.with_stack()?, request, versions::of_project),
            ScanOrder::KIND => self.accept(caller.with_stack()?, request, versions::scan),
            CommitOrder::KIND => self.accept(caller.with_stack()?, request, versions::of_commit),
            DockerfileOrder::KIND => {
                self.accept(caller.with_stack()?, request, versions::dockerfile)
            }
            UnusedVariablesOrder::KIND => {
                self.accept(caller.with_stack()?, request, versions::unused_variables)
            }
            PromoteOrder::KIND => self.accept(caller.with_stack()?, request, stored::promote),
            OutlineOrder::KIND => self.accept(caller.with_stack()?, request, stored::outline),
            EnvFileOrder::KIND => self.accept(caller.with_stack()?, request, stored::env_file),
            TemplateOrder::KIND => self.accept(caller.with_stack()?, request, templates::version),
            ImportOrder::KIND => self.accept(caller.with_templates()?, request, templates::import),
            _ => Err(RpcError::not_found("unknown request")),
        }
    }

    /// Serves a request whose body has all of its input.
    async fn serve_input(
        &self,
        caller: Caller,
        kind: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, RpcError> {
        if request.method() != Method::POST {
            return Err(RpcError::new(StatusCode::METHOD_NOT_ALLOWED, "use POST"));
        }
        let turn = if kind == deploy::KIND { deploy::KIND } else { GitCheck::KIND };
        let turn = self.turn_of(&caller, turn)?;
        let body = request.into_body();

        if kind == deploy::KIND {
            return Ok(json(&deploy::deploy(&caller, read_json(body).await?).await?));
        }
        if kind == GitCheck::KIND {
            repository::check(&caller, read_json(body).await?).await?;
        } else {
            let request = read_json(body).await?;
            // A client that leaves must not end this between the Secret and the stack.
            let following = tokio::spawn(async move {
                let _turn = turn;
                repository::follow(&caller, request).await
            });
            following.await.map_err(|why| RpcError::internal(&why))??;
        }
        Ok(json(&serde_json::Map::new()))
    }

    async fn serve_catalog(
        &self,
        caller: Caller,
        app: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, RpcError> {
        let _turn = self.turn_of(&caller, CATALOG_PATH)?;
        if request.method() == Method::GET {
            return Ok(json(&catalog::details(&caller, app).await?));
        }
        if request.method() != Method::POST {
            return Err(RpcError::new(StatusCode::METHOD_NOT_ALLOWED, "use GET or POST"));
        }
        let caller = caller.with_stack()?;
        let request = read_json(request.into_body()).await?;
        Ok(json(&catalog::version(&caller, app, request).await?))
    }

    fn turn_of(&self, caller: &Caller, kind: &'static str) -> Result<Option<Arc<Turn>>, RpcError> {
        (!caller.user.is_master()).then(|| self.turns.take(&caller.user.user, kind)).transpose()
    }

    fn accept<O, F>(
        &self,
        caller: Caller,
        request: Request<Body>,
        answer: fn(Session, O) -> F,
    ) -> Result<Response<Body>, RpcError>
    where
        O: ProjectOrder + Send + 'static,
        F: Future<Output = Result<O::Result, String>> + Send + 'static,
    {
        let turn = self.turn_of(&caller, O::KIND)?;
        let stop = &self.host.stop;
        let mut response = upgrade::accept(request, PROJECT_PROTOCOL, stop, move |stream| {
            Box::pin(async move {
                let _turn = turn;
                let Ok((client, order)) = ProjectClient::accept(stream).await else { return };
                let session = Session { caller, client: client.clone() };
                let answering = async move {
                    let order = session::parse(order)?;
                    answer(session, order).await.map(|result| serde_json::json!(result))
                };

                let result = tokio::select! {
                    result = answering => result,
                    () = client.closed() => return,
                };
                client.finish(result).await;
            })
        })?;
        response.headers_mut().insert(EARLY_ANSWERS_HEADER, HeaderValue::from_static("1"));
        Ok(response)
    }
}

/// The orders that run. No single user can take all turns.
#[derive(Default)]
struct Turns(Mutex<Vec<Weak<Turn>>>);

impl Turns {
    fn take(&self, user: &str, kind: &'static str) -> Result<Arc<Turn>, RpcError> {
        let mut all = self.0.lock();
        all.retain(|turn| turn.strong_count() > 0);
        let own = all.iter().filter_map(Weak::upgrade).filter(|turn| turn.0 == user);
        let kinds = Vec::from_iter(own.map(|turn| turn.1).chain([kind]));

        let fetching = [CommitOrder::KIND, ImportOrder::KIND, GitCheck::KIND];
        let fetches = kinds.iter().filter(|kind| fetching.contains(kind)).count();
        if kinds.len() > ORDERS_MAX || fetches > FETCHES_MAX || all.len() >= TOTAL_MAX {
            let message = format!(
                "too many deploys at once; wait for one to finish, then try again. The limit per \
                 user is {ORDERS_MAX} projects or {FETCHES_MAX} Git repositories. The limit per \
                 manager is {TOTAL_MAX} projects"
            );
            return Err(RpcError::new(StatusCode::TOO_MANY_REQUESTS, message));
        }

        let turn = Arc::new((user.to_owned(), kind));
        all.push(Arc::downgrade(&turn));
        Ok(turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_takes_only_their_own_turns() {
        for (kind, most) in [(VersionOrder::KIND, ORDERS_MAX), (CommitOrder::KIND, FETCHES_MAX)] {
            let turns = Turns::default();
            let mut held = Vec::from_iter((0..most).map(|_| turns.take("ann", kind).unwrap()));
            assert!(turns.take("ann", kind).is_err());
            assert!(turns.take("bob", kind).is_ok());

            held.pop();
            assert!(turns.take("ann", kind).is_ok());
        }
    }
}
