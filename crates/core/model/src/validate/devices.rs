//! Validation of the objects of dynamic resource allocation: their names, counts and required
//! fields. Nothing here evaluates their selectors, so those are not compiled.

use std::collections::BTreeSet;

use k8s_openapi::api::resource::v1::{DeviceSelector, ResourceClaimSpec};

use super::name::{dns_label, dns_subdomain};
use super::{ErrorList, FieldPath};

/// The fields that a request for devices has in common with one of its alternatives.
struct Wanted<'w> {
    class: &'w str,
    mode: Option<&'w str>,
    count: Option<i64>,
    selectors: Option<&'w [DeviceSelector]>,
}

pub(crate) fn check_claim(
    at: &FieldPath<'_>,
    spec: Option<&ResourceClaimSpec>,
    errors: &mut ErrorList,
) {
    const ONE_WAY: &str = "exactly one of `exactly` or `firstAvailable` is required";
    let requests = spec.and_then(|spec| spec.devices.as_ref()?.requests.as_ref());
    let (list, mut names) = (at.child("devices.requests"), BTreeSet::new());
    for (i, request) in requests.into_iter().flatten().enumerate() {
        let at = list.index(i);
        check_name(&at, &request.name, &mut names, errors);
        let alternatives = request.first_available.as_deref().unwrap_or_default();
        match (&request.exactly, alternatives) {
            (None, []) => errors.required(&at, ONE_WAY),
            (Some(_), [_, ..]) => errors.invalid(&at, (), ONE_WAY),
            _ => {}
        }
        if let Some(exact) = &request.exactly {
            let (class, mode) = (&exact.device_class_name, exact.allocation_mode.as_deref());
            Wanted { class, mode, count: exact.count, selectors: exact.selectors.as_deref() }
                .check(&at.child("exactly"), errors);
        }
        let (list, mut names) = (at.child("firstAvailable"), BTreeSet::new());
        for (i, other) in alternatives.iter().enumerate() {
            check_name(&list.index(i), &other.name, &mut names, errors);
            let (class, mode) = (&other.device_class_name, other.allocation_mode.as_deref());
            Wanted { class, mode, count: other.count, selectors: other.selectors.as_deref() }
                .check(&list.index(i), errors);
        }
    }
}

impl Wanted<'_> {
    fn check(&self, at: &FieldPath<'_>, errors: &mut ErrorList) {
        errors.required_name(&at.child("deviceClassName"), self.class, dns_subdomain);
        check_selectors(at, self.selectors, errors);
        let (mode, count) = (self.mode.unwrap_or_default(), self.count.unwrap_or(0));
        errors.one_of(&at.child("allocationMode"), mode, &["All", "ExactCount"]);
        if mode == "All" && count != 0 {
            let why = "must not be specified when allocationMode is 'All'";
            errors.invalid(&at.child("count"), count, why);
        } else if mode == "ExactCount" && count <= 0 {
            errors.invalid(&at.child("count"), count, "must be greater than zero");
        }
    }
}

/// Checks the `selectors` of the value at this path.
pub(crate) fn check_selectors(
    at: &FieldPath<'_>,
    selectors: Option<&[DeviceSelector]>,
    errors: &mut ErrorList,
) {
    let list = at.child("selectors");
    for (i, selector) in selectors.into_iter().flatten().enumerate() {
        if selector.cel.is_none() {
            errors.required(&list.index(i).child("cel"), "");
        }
    }
}

/// Checks the name of an item of a list, in which the items before it have `names`.
pub(crate) fn check_name<'n>(
    item: &FieldPath<'_>,
    name: &'n str,
    names: &mut BTreeSet<&'n str>,
    errors: &mut ErrorList,
) {
    errors.all_invalid(&item.child("name"), name, dns_label(name));
    if !names.insert(name) {
        errors.duplicate(&item.child("name"), name);
    }
}
