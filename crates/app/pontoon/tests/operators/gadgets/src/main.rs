//! An operator for Gadgets, written with the `kube` crate. It installs their definition, keeps a
//! ConfigMap with the size of each, and reports that size in the status.
//!
//! It prints `dismantled NAME` when it finalizes a Gadget, and `expired` when it cannot resume a
//! watch. Other errors go to standard error.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::finalizer::{self, Event, finalizer};
use kube::runtime::utils::Backoff;
use kube::runtime::wait::{await_condition, conditions};
use kube::runtime::watcher;
use kube::{Api, Client, CustomResource, CustomResourceExt, KubeSchema, Resource, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, CustomResource, Debug, Deserialize, KubeSchema, Serialize)]
#[kube(group = "example.com", version = "v1", kind = "Gadget", namespaced)]
#[kube(status = "GadgetStatus")]
#[kube(printcolumn(name = "Built", type_ = "integer", json_path = ".status.size"))]
struct GadgetSpec {
    #[x_kube(validation = Rule::new("self >= oldSelf").message("a gadget cannot shrink"))]
    size: u32,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct GadgetStatus {
    size: Option<u32>,
}

/// The default backoff grows to half a minute while a manager is down.
struct ConstantBackoff;

impl Iterator for ConstantBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(RETRY_PAUSE)
    }
}

impl Backoff for ConstantBackoff {
    fn reset(&mut self) {}
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::try_default().await?;
    let definitions = Api::<CustomResourceDefinition>::all(client.clone());
    let name = Gadget::crd_name();
    while let Err(error) = definitions.patch(name, &as_owner(), &Patch::Apply(Gadget::crd())).await
    {
        match error {
            kube::Error::Api(status) if status.code < 500 => return Err(status.into()),
            _ => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
    let is_established = conditions::is_crd_established;
    while let Err(error) = await_condition(definitions.clone(), name, is_established()).await {
        eprintln!("{error}");
        tokio::time::sleep(RETRY_PAUSE).await;
    }

    Controller::new(Api::<Gadget>::all(client.clone()), watcher::Config::default())
        .owns(Api::<ConfigMap>::all(client.clone()), watcher::Config::default())
        .trigger_backoff(ConstantBackoff)
        .run(reconcile, |_, _, _| Action::requeue(RETRY_PAUSE), Arc::new(client))
        .for_each(async |result| match result {
            Ok(_) => {}
            Err(controller::Error::QueueError(watcher::Error::WatchError(status)))
                if status.code == 410 =>
            {
                println!("expired");
            }
            Err(error) => eprintln!("{error}"),
        })
        .await;
    Ok(())
}

fn as_owner() -> PatchParams {
    PatchParams::apply("gadget-operator").force()
}

async fn reconcile(
    gadget: Arc<Gadget>,
    client: Arc<Client>,
) -> Result<Action, finalizer::Error<kube::Error>> {
    let namespace = gadget.namespace().expect("gadgets are namespaced");
    let gadgets = Api::namespaced(Client::clone(&client), &namespace);
    let config_maps = Api::namespaced(Client::clone(&client), &namespace);
    finalizer(&gadgets, "example.com/dismantle", gadget, |event| async {
        match event {
            Event::Apply(gadget) => build(&gadget, &gadgets, &config_maps).await?,
            Event::Cleanup(gadget) => println!("dismantled {}", gadget.name_any()),
        }
        Ok(Action::await_change())
    })
    .await
}

async fn build(
    gadget: &Gadget,
    gadgets: &Api<Gadget>,
    config_maps: &Api<ConfigMap>,
) -> kube::Result<()> {
    let (name, size) = (gadget.name_any(), gadget.spec.size);
    let config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": name, "ownerReferences": [gadget.controller_owner_ref(&())]},
        "data": {"size": size.to_string()},
    });
    config_maps.patch(&name, &as_owner(), &Patch::Apply(config_map)).await?;
    let status =
        json!({"apiVersion": "example.com/v1", "kind": "Gadget", "status": {"size": size}});
    gadgets.patch_status(&name, &as_owner(), &Patch::Apply(status)).await?;
    Ok(())
}
