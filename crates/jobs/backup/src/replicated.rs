//! A restored state may have forgotten that a replicated volume has gone to another copy, or that a
//! database's standby has taken over.

use pontoon_cluster::records::new_id;
use pontoon_cluster::rpc::RpcError;
use pontoon_codec::Codec;
use pontoon_model::object::Object;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::replicated::Replication;
use pontoon_model::resource::{PERSISTENT_VOLUMES, POSTGRES_PAIRS, Resource};
use pontoon_store::{DetachedState, Put, Range, Txn};
use serde_json::Value;

/// Marks the records of all replicated volumes and pairs, so that their nodes are asked first.
pub(crate) fn doubt_records(state: &mut DetachedState) -> Result<(), RpcError> {
    change_all(state, PERSISTENT_VOLUMES, |mut volume| {
        let mut replication = Replication::of_value(&volume)?;
        replication.doubt(new_id().to_string());
        replication.write_to(&mut volume);
        Some(volume)
    })?;
    change_all(state, POSTGRES_PAIRS, |pair| {
        let mut pair = PostgresPair::from_json_value(&pair).ok()?;
        pair.doubt(new_id().to_string());
        Some(pair.to_json_value())
    })
}

/// `change` returns `None` for an object that stays as it is.
fn change_all(
    state: &mut DetachedState,
    resource: &'static Resource,
    change: impl Fn(Value) -> Option<Value>,
) -> Result<(), RpcError> {
    let all = state.range(&Range::prefix(resource.prefix(None)));
    for stored in all.map_err(|e| RpcError::internal(&e))?.kvs {
        let object = Object::from_stored(resource, stored.value.clone(), stored.mod_revision);
        let Some(value) = object.and_then(|object| object.value()).ok().and_then(&change) else {
            continue;
        };
        let object = Object::from_value(resource, value, 0).map_err(|e| RpcError::internal(&e))?;
        let put = Txn::new().then(Put::new(object.key(), object.stored()));
        state.txn(put).map_err(|e| RpcError::internal(&e))?;
    }
    Ok(())
}
