//! The cluster settings that change DNS answers.

use std::collections::BTreeMap;

use pontoon_model::settings::dns::{ForwardedZones, Records};
use pontoon_model::settings::{DNS_FORWARD, DNS_RECORDS, Setting};

/// The settings `dns-records` and `dns-forward`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DnsSettings {
    pub records: Records,
    pub zones: ForwardedZones,
}

impl DnsSettings {
    /// Reads the annotations of `kube-system`. Managers have validated them.
    #[must_use]
    pub fn of(annotations: Option<&BTreeMap<String, String>>) -> Self {
        let text = |setting: Setting| {
            annotations.and_then(|all| all.get(&setting.annotation())).map_or("", String::as_str)
        };
        Self {
            records: text(DNS_RECORDS).parse().unwrap_or_default(),
            zones: text(DNS_FORWARD).parse().unwrap_or_default(),
        }
    }
}
