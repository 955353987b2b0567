//! The calls to one device plugin, each within a time limit.

use std::path::Path;
use std::time::Duration;

use pontoon_grpc::client::{GrpcClient, GrpcError, GrpcStream};
use prost::Message;

use crate::api::{
    ALLOCATE, AllocateResponse, Answer, ContainerChoice, ContainerDevices, DeviceIds, GET_OPTIONS,
    GET_PREFERRED, LIST_AND_WATCH, PRE_START, PluginOptions, PreferenceRequest,
};
use crate::ledger::Candidates;

/// The time for a call that only reads.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for a call that may reset a device. The API promises it for `PreStartContainer`.
const ACTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How many characters of a plugin's error are passed on.
const MESSAGE_MAX: usize = 400;

/// A plugin. All calls share one connection, so they never reach another program at its socket.
#[derive(Clone, Debug)]
pub(crate) struct PluginClient {
    client: GrpcClient,
    pub(crate) options: PluginOptions,
}

impl PluginClient {
    pub(crate) async fn connect(socket: &Path) -> Result<Self, String> {
        let connect = async {
            let client = pontoon_plugins::socket::connect(socket).await?;
            let options = client.call(GET_OPTIONS, &()).await?;
            Ok(Self { client, options })
        };
        within(GET_OPTIONS, QUESTION_TIMEOUT, connect).await
    }

    /// The stream of its lists. A plugin may take any time to find its devices.
    pub(crate) async fn lists(&self) -> Result<GrpcStream, GrpcError> {
        self.client.subscribe(LIST_AND_WATCH, &()).await
    }

    /// The devices that the plugin would choose. They may be any.
    pub(crate) async fn preferred(&self, among: &Candidates) -> Result<Vec<String>, String> {
        let choice = ContainerChoice {
            available: among.required.iter().chain(&among.free).cloned().collect(),
            required: among.required.iter().cloned().collect(),
            size: i32::try_from(among.count).unwrap_or(i32::MAX),
        };
        let request = PreferenceRequest { containers: vec![choice] };

        let response: ContainerDevices =
            self.call(GET_PREFERRED, QUESTION_TIMEOUT, &request).await?;
        Ok(response.containers.into_iter().next().unwrap_or_default().ids)
    }

    pub(crate) async fn allocate(&self, ids: &[String]) -> Result<Answer, String> {
        let request = ContainerDevices { containers: vec![DeviceIds { ids: ids.to_vec() }] };
        let response: AllocateResponse = self.call(ALLOCATE, ACTION_TIMEOUT, &request).await?;

        let answer = response.containers.into_iter().next();
        answer.ok_or_else(|| "Allocate has returned nothing for the container".to_owned())
    }

    /// Announces the start of a container, if the plugin wants that.
    pub(crate) async fn pre_start(&self, ids: &[String]) -> Result<(), String> {
        match self.options.pre_start_required {
            true => self.call(PRE_START, ACTION_TIMEOUT, &DeviceIds { ids: ids.to_vec() }).await,
            false => Ok(()),
        }
    }

    async fn call<Response: Message + Default>(
        &self,
        path: &str,
        timeout: Duration,
        request: &impl Message,
    ) -> Result<Response, String> {
        within(path, timeout, self.client.call(path, request)).await
    }
}

/// Waits for a call. The error names its method.
async fn within<T>(
    path: &str,
    timeout: Duration,
    call: impl Future<Output = Result<T, GrpcError>>,
) -> Result<T, String> {
    let method = path.rsplit('/').next().unwrap_or(path);
    match tokio::time::timeout(timeout, Box::pin(call)).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => {
            let why: String = error.to_string().chars().take(MESSAGE_MAX).collect();
            Err(format!("{method} has failed: {why}"))
        }
        Err(_) => Err(format!("{method} has not returned in {} s", timeout.as_secs())),
    }
}
