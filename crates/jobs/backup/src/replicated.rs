//! A restored state may have forgotten that a replicated volume has gone to another copy.

use pontoon_cluster::records::new_id;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::object::Object;
use pontoon_model::replicated::Replication;
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_store::{DetachedState, Put, Range, Txn};

/// Marks the records of all replicated volumes, so that their nodes are asked first.
pub(crate) fn doubt_records(state: &mut DetachedState) -> Result<(), RpcError> {
    let all = state.range(&Range::prefix(PERSISTENT_VOLUMES.prefix(None)));
    for stored in all.map_err(|e| RpcError::internal(&e))?.kvs {
        let object =
            Object::from_stored(PERSISTENT_VOLUMES, stored.value.clone(), stored.mod_revision);
        let Ok(mut value) = object.and_then(|object| object.value()) else { continue };
        let Some(mut replication) = Replication::of_value(&value) else { continue };

        replication.doubt(new_id().to_string());
        replication.write_to(&mut value);
        let object =
            Object::from_value(PERSISTENT_VOLUMES, value, 0).map_err(|e| RpcError::internal(&e))?;
        let put = Txn::new().then(Put::new(object.key(), object.stored()));
        state.txn(put).map_err(|e| RpcError::internal(&e))?;
    }
    Ok(())
}
