//! The messages of the service `pluginregistration.Registration`, which a plugin serves.

pub const GET_INFO: &str = "/pluginregistration.Registration/GetInfo";
pub const NOTIFY_STATUS: &str = "/pluginregistration.Registration/NotifyRegistrationStatus";

/// The response to [`GET_INFO`], whose request is empty.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PluginInfo {
    /// Such as `CSIPlugin` or `DevicePlugin`.
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The socket of the plugin's own service; empty if that is the same one.
    #[prost(string, tag = "3")]
    pub endpoint: String,
    #[prost(string, repeated, tag = "4")]
    pub supported_versions: Vec<String>,
}

/// The request of [`NOTIFY_STATUS`], whose response is empty.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub plugin_registered: bool,
    #[prost(string, tag = "2")]
    pub error: String,
}
