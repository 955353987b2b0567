//! `/v1/coordinate/`: network coordinates. Cluster nodes measure their own ([`sync`]). Clients set
//! those of other nodes.

mod sync;

use bytes::Bytes;
use pontoon_gossip::Coordinate;
use pontoon_store::{Put, Txn};
use serde::{Deserialize, Serialize};

use crate::call::ConsulCall;
use crate::catalog::CatalogQuery;
use crate::catalog::node::CatalogNode;
use crate::catalog::respond::respond;
use crate::catalog::state::Catalog;
use crate::error::ApiError;
use crate::filter::item_types;
use crate::json;
use crate::keyspace;
use crate::permission::Permission;
use crate::response::ApiResponse;

/// The coordinate of a node in responses.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CoordinateView<'c> {
    node: &'c str,
    /// The network segment, which is always empty: segments are a feature of Consul Enterprise.
    segment: &'static str,
    coord: &'c Coordinate,
}

impl<'c> CoordinateView<'c> {
    /// The coordinate of a node, if known.
    fn of(catalog: &'c Catalog, entry: &'c CatalogNode) -> Option<CoordinateView<'c>> {
        let node = &entry.node.name;
        let coord = catalog.coordinate(node)?;
        Some(CoordinateView { node, segment: "", coord })
    }
}

/// The coordinates of a datacenter's servers.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DatacenterCoordinates<'c> {
    datacenter: &'c str,
    #[serde(rename = "AreaID")]
    area_id: &'static str,
    coordinates: Vec<CoordinateView<'c>>,
}

pub(crate) async fn datacenters(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let query = CatalogQuery::of(&call, &item_types::NODE)?;
    let members = call.server.inner.cluster.members();
    let (catalog, _) = call.server.catalog(call.options()?.consistency.read()).await?;
    let servers = members.iter().filter(|member| member.is_server);
    let visible = servers.filter_map(|server| catalog.node(&server.name));
    let visible = visible.filter(|entry| query.selects(&entry.node));
    // Without measurements, as in a cluster of one, a node is at the origin.
    let origin = Coordinate::default();
    let coordinates = visible.map(|entry| {
        let node = &entry.node.name;
        CoordinateView { node, segment: "", coord: catalog.coordinate(node).unwrap_or(&origin) }
    });
    call.json(&[DatacenterCoordinates {
        datacenter: query.datacenter(),
        area_id: "wan",
        coordinates: coordinates.collect(),
    }])
}

pub(crate) async fn nodes(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let query = CatalogQuery::of(&call, &item_types::NODE)?;
    respond(&call, |catalog| {
        let visible = catalog.nodes().filter(|entry| query.selects(&entry.node));
        call.encode(
            &visible.filter_map(|entry| CoordinateView::of(catalog, entry)).collect::<Vec<_>>(),
        )
    })
    .await
}

pub(crate) async fn node(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let name = call.path_param("Missing node name")?;
    let query = CatalogQuery::of(&call, &item_types::NODE)?;
    call.require(Permission::NodeRead(&name))?;
    let response = respond(&call, |catalog| {
        let entry = catalog.node(&name).filter(|entry| query.selects(&entry.node));
        let view = entry.and_then(|entry| CoordinateView::of(catalog, entry));
        call.encode(&view.into_iter().collect::<Vec<_>>())
    })
    .await?;
    // 404 for a node without a coordinate.
    Ok(if response.is_empty_list() { response.into_not_found() } else { response })
}

/// The body of `/v1/coordinate/update`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CoordinateUpdate {
    node: String,
    datacenter: String,
    segment: String,
    coord: Option<CoordinateValue>,
}

/// A coordinate whose vector may have any length.
#[derive(Deserialize)]
struct CoordinateValue {
    vec: Vec<f64>,
    #[serde(default)]
    error: f64,
    #[serde(default)]
    adjustment: f64,
    #[serde(default)]
    height: f64,
}

pub(crate) async fn update(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let update: CoordinateUpdate = json::read(&call.body)?;
    call.check_datacenter(&update.datacenter)?;
    if !update.segment.is_empty() {
        return Err(ApiError::Unsupported("a network segment".to_owned()));
    }
    call.require(Permission::NodeWrite(&update.node))?;
    let measured = update.coord.ok_or_else(|| ApiError::bad_request("Missing coordinate"))?;
    let CoordinateValue { vec, error, adjustment, height } = measured;
    // None unless it has the number of dimensions that Consul uses.
    let vec = vec.try_into().ok();
    let coordinate = vec.map(|vec| Coordinate { vec, error, adjustment, height });
    let coordinate = coordinate.filter(Coordinate::is_valid);
    let coordinate = coordinate.ok_or_else(|| ApiError::failed("incompatible coordinate"))?;
    let (catalog, _) = call.server.catalog(pontoon_store::Read::Linearizable).await?;
    // As in Consul, unknown nodes are ignored.
    if catalog.node(&update.node).is_some() {
        call.commit(Txn::new().then(put(&update.node, &coordinate)?)).await?;
    }
    Ok(ApiResponse::ok())
}

/// The write that stores the coordinate of a node.
fn put(node: &str, coordinate: &Coordinate) -> Result<Put, ApiError> {
    let value = serde_json::to_vec(coordinate);
    let value = value.map_err(|error| ApiError::Failed(format!("write: {error}")))?;
    Ok(Put::new(keyspace::coordinate(node), Bytes::from(value)))
}
