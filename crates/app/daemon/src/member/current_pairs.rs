//! Linearizable reads of PostgresPairs. A node needs one before it replaces a server's data, or
//! changes its membership, because its assignments may come from a manager that lags.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::Method;
use pontoon_agent::CurrentPairs;
use pontoon_apiserver::Objects;
use pontoon_cluster::quorum::Quorum;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_manager::report::ReportHandler;
use pontoon_model::postgres_pair::{PairSpec, PostgresPair};
use pontoon_model::resource::POSTGRES_PAIRS;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub(super) const PATH: &str = "/v1/postgres-pair";
pub(super) const RECALL_PATH: &str = "/v1/postgres-pair/recall";

/// A pair that a node has a note of, but the store lacks.
#[derive(Serialize, Deserialize)]
pub(super) struct MissingPair {
    pub namespace: String,
    pub spec: PairSpec,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PairName {
    namespace: String,
    name: String,
}

/// `manager` is `None` on a worker.
pub(super) fn create(
    node: &str,
    client: &ManagerClient,
    manager: Option<(&ReportHandler, &Quorum)>,
) -> Arc<dyn CurrentPairs> {
    let own = manager.map(|(reports, quorum)| OwnStore {
        objects: reports.objects.clone(),
        stall: quorum.stall(),
    });
    Arc::new(PairReader { node: node.to_owned(), client: client.clone(), own })
}

/// A worker asks any manager. A manager reads its own store, unless that is stalled.
struct PairReader {
    node: String,
    client: ManagerClient,
    own: Option<OwnStore>,
}

struct OwnStore {
    objects: Objects,
    stall: watch::Receiver<Option<String>>,
}

impl CurrentPairs for PairReader {
    fn get<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, io::Result<Option<PostgresPair>>> {
        Box::pin(async move {
            let request = PairName { namespace: namespace.to_owned(), name: name.to_owned() };
            let pair = match self.own.as_ref().filter(|own| own.stall.borrow().is_none()) {
                Some(own) => read(&own.objects, &self.node, request).await,
                None => self.client.call(Method::POST, PATH, &request).await,
            };
            pair.map_err(|error| io::Error::other(error.message))
        })
    }

    fn recall<'a>(&'a self, namespace: &'a str, spec: PairSpec) -> BoxFuture<'a, io::Result<bool>> {
        Box::pin(async move {
            let request = MissingPair { namespace: namespace.to_owned(), spec };
            let answer: Result<bool, RpcError> =
                self.client.call(Method::POST, RECALL_PATH, &request).await;
            answer.map_err(|error| io::Error::other(error.message))
        })
    }
}

/// The manager's side. A node only sees the pairs in which it has a seat.
pub(super) async fn read(
    objects: &Objects,
    node: &str,
    request: PairName,
) -> Result<Option<PostgresPair>, RpcError> {
    let object = match objects.get(POSTGRES_PAIRS, Some(&request.namespace), &request.name).await {
        Err(status) if status.is_not_found() => return Ok(None),
        object => object?,
    };
    let pair = object.typed::<PostgresPair>().map_err(|error| RpcError::internal(&error))?;
    Ok(Some(pair).filter(|pair| pair.seat_of_node(node).is_some()))
}
