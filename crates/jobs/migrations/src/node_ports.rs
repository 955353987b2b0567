//! 0.1.0 reserved a node port for all protocols with one key. Today each protocol has its own key,
//! so that a TCP and a UDP Service can share a number.

use std::collections::BTreeSet;

use pontoon_model::resource::SERVICES;
use pontoon_model::status::Status;
use pontoon_store::{Compare, DeleteRange, KeyValue, Put, Range, Read, Txn};

use crate::{Context, Migration};

pub(crate) const MIGRATION: Migration =
    Migration { name: "node-ports", protocol: 10, run: |context| Box::pin(run(context)) };

/// `PORT` followed in the old format, and `PORT/PROTOCOL` follows today. The value is the key of
/// the Service.
const PREFIX: &str = "/pontoon/reservations/node-port/";

async fn run(context: &Context) -> Result<(), Status> {
    let found = context.objects().store().range(Range::prefix(PREFIX), Read::Linearizable).await;
    for reservation in found.map_err(|error| Status::internal(error.to_string()))?.kvs {
        let suffix = String::from_utf8_lossy(&reservation.key[PREFIX.len()..]);
        if let Ok(port) = suffix.parse() {
            split(context, &reservation, port).await?;
        }
    }
    Ok(())
}

/// Replaces a reservation with one for each protocol that its Service uses at this port.
async fn split(context: &Context, reservation: &KeyValue, port: u16) -> Result<(), Status> {
    let objects = context.objects();
    let holder = String::from_utf8_lossy(&reservation.value).into_owned();
    let Some((namespace, name)) = SERVICES.parse_key(&holder) else { return Ok(()) };
    let mut txn = Txn::new().then(DeleteRange::key(reservation.key.clone()));

    match objects.get(SERVICES, namespace, name).await {
        Ok(service) => {
            let value = service.value().map_err(|error| Status::internal(error.to_string()))?;
            let ports = value["spec"]["ports"].as_array().into_iter().flatten();
            let used = ports.filter(|used| used["nodePort"] == port);
            let protocols = used.map(|used| used["protocol"].as_str().unwrap_or("TCP"));
            for protocol in BTreeSet::from_iter(protocols) {
                txn = txn.then(Put::new(format!("{PREFIX}{port}/{protocol}"), holder.clone()));
            }
            txn = txn.when(Compare::unchanged(holder.clone(), service.meta.resource_version));
        }
        Err(status) if status.is_not_found() => {}
        Err(status) => return Err(status),
    }

    let written = objects.store().txn(txn).await;
    match written.map_err(|error| Status::internal(error.to_string()))?.succeeded {
        true => Ok(()),
        false => Err(Status::stale(SERVICES, name)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::TestStore;

    #[tokio::test]
    async fn a_port_stays_reserved_for_the_protocols_that_use_it() {
        let test = TestStore::new().await;
        let ports = json!([
            {"port": 53, "nodePort": 30053, "protocol": "UDP"},
            {"port": 53, "nodePort": 30053, "protocol": "TCP"},
            {"port": 54, "nodePort": 30054, "protocol": "UDP"},
        ]);
        let metadata = json!({"namespace": "default", "name": "dns"});
        test.put(SERVICES, json!({"metadata": metadata, "spec": {"ports": ports}})).await;
        let store = test.objects.store();
        for (suffix, name) in [("30053", "dns"), ("30054", "dns"), ("30055", "deleted")] {
            let holder = SERVICES.key(Some("default"), name);
            store.put(format!("{PREFIX}{suffix}"), holder).await.unwrap();
        }

        assert_eq!(test.migrate(&MIGRATION).await, []);

        let found = store.range(Range::prefix(PREFIX), Read::Local).await.unwrap().kvs;
        let suffixes = found.iter().map(|kv| String::from_utf8_lossy(&kv.key[PREFIX.len()..]));
        assert_eq!(Vec::from_iter(suffixes), ["30053/TCP", "30053/UDP", "30054/UDP"]);
        assert!(found.iter().all(|kv| kv.value == SERVICES.key(Some("default"), "dns")));
    }
}
