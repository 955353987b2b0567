//! What ResourceClaims use of quotas: the devices that they ask for, by class.

use serde_json::Value;

use crate::pod_resources::{Amounts, ONE};
use crate::printer::value::{list, text};
use crate::quota::{ObjectUsage, QuotaAmounts};

/// What follows the class in the name of the quota resource.
const SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";
/// What a request for all devices counts: the most that one claim can get.
const ALL_DEVICES: i64 = 32;

pub(super) static AMOUNTS: QuotaAmounts =
    QuotaAmounts { include: |name| name.ends_with(SUFFIX), add };

fn add(claim: &Value, usage: &mut ObjectUsage) {
    for request in list(claim, "/spec/devices/requests") {
        // Only one alternative is granted, so each class counts with its largest.
        let mut largest = Amounts::new();
        for wanted in request.get("exactly").into_iter().chain(list(request, "/firstAvailable")) {
            let count = match text(wanted, "/allocationMode") {
                "All" => ALL_DEVICES,
                _ => wanted["count"].as_i64().unwrap_or(1),
            };
            let name = format!("{}{SUFFIX}", text(wanted, "/deviceClassName"));
            let amount = largest.entry(name).or_default();
            *amount = (*amount).max(i128::from(count).saturating_mul(ONE));
        }

        for (name, amount) in largest {
            let total = usage.amounts.entry(name).or_default();
            *total = total.saturating_add(amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::resource::RESOURCE_CLAIMS;

    #[test]
    fn devices_count_by_class() {
        let of = |class: &str, count: u32| json!({"deviceClassName": class, "count": count});
        let requests = json!([
            {"exactly": of("gold", 2)},
            {"exactly": {"deviceClassName": "tin", "allocationMode": "All"}},
            {"firstAvailable": [of("gold", 1), of("gold", 3), of("silver", 4)]},
        ]);
        let claim = json!({"spec": {"devices": {"requests": requests}}});

        let devices = [("gold", 5), ("silver", 4), ("tin", 32)];
        let mut expected =
            Amounts::from(devices.map(|(class, count)| (format!("{class}{SUFFIX}"), count * ONE)));
        expected.insert("count/resourceclaims.resource.k8s.io".to_owned(), ONE);
        assert_eq!(ObjectUsage::of(RESOURCE_CLAIMS, &claim).unwrap().amounts, expected);
    }
}
