//! Reads the GPUs and the generic resources that a service asks for.

use pontoon_docker_types::spec::{DeviceRequest, DiscreteResource, GenericResource};
use pontoon_model::docker::DeviceMapping;

use super::StackService;
use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader};

/// `count` for all devices.
const ALL: i64 = -1;

/// Reads `gpus`, which is `all` or a list of requests.
pub(super) fn read_gpus(
    fields: &mut FieldReader<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    let Some(field) = fields.take("gpus") else { return Ok(()) };
    let gpu = || vec!["gpu".to_owned()];
    match field.node.text() {
        None => field.items()?.iter().try_for_each(|item| read_request(item, gpu(), draft)),
        Some("all") => {
            let request = DeviceRequest { count: ALL, capabilities: vec![gpu()], ..<_>::default() };
            add(&request, &field, draft)
        }
        Some(_) => Err(field.error("must be `all` or a list")),
    }
}

/// Reads `devices` and `generic_resources` of the reservations.
pub(super) fn read_reservations(
    fields: &mut FieldReader<'_>,
    notices: &mut Vec<String>,
    draft: &mut StackService,
) -> ComposeResult<Vec<GenericResource>> {
    for item in fields.read("devices", ComposeField::items)?.unwrap_or_default() {
        read_request(&item, Vec::new(), draft)?;
    }

    let mut resources = Vec::new();
    for item in fields.read("generic_resources", ComposeField::items)?.unwrap_or_default() {
        resources.extend(read_generic(&item, notices)?);
    }
    Ok(resources)
}

/// `capabilities` are those that the request has in any case.
fn read_request(
    item: &ComposeField<'_>,
    mut capabilities: Vec<String>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    let mut fields = item.reader()?;
    capabilities.extend(fields.read("capabilities", ComposeField::texts)?.unwrap_or_default());
    let device_ids = fields.read("device_ids", ComposeField::texts)?.unwrap_or_default();
    let count = match fields.take("count") {
        Some(count) if count.node.text() == Some("all") => ALL,
        Some(count) => count.integer()?,
        None if device_ids.is_empty() => ALL,
        None => 0,
    };

    let request = DeviceRequest {
        driver: fields.read("driver", ComposeField::text)?.unwrap_or_default(),
        count,
        device_ids,
        capabilities: vec![capabilities],
        options: fields.read("options", ComposeField::labels)?.unwrap_or_default(),
    };
    fields.finish(&[], &mut Vec::new())?;
    add(&request, item, draft)
}

/// Adds the devices to those of the field `devices`: a service has no field for requests.
fn add(
    request: &DeviceRequest,
    field: &ComposeField<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    for name in request.cdi_names().map_err(|error| field.error(error.message))? {
        draft.spec.container.devices.push(DeviceMapping::cdi(&name));
    }
    Ok(())
}

fn read_generic(
    item: &ComposeField<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<Option<GenericResource>> {
    let mut fields = item.reader()?;
    let discrete = fields.take("discrete_resource_spec");
    fields.finish(
        &[("named_resource_spec", "request a number of devices with `discrete_resource_spec`")],
        notices,
    )?;
    let Some(discrete) = discrete else { return Ok(None) };

    let mut fields = discrete.reader()?;
    let kind = fields.read("kind", ComposeField::text)?.unwrap_or_default();
    let value = fields.read("value", ComposeField::count)?.unwrap_or(0);
    fields.finish(&[], notices)?;
    if !GenericResource::is_kind(&kind) {
        let advice = "name the resource of a device plugin, such as nvidia.com/gpu";
        notices.push(item.message(format!("has no effect: {advice}")));
        return Ok(None);
    }
    let value = i64::try_from(value).map_err(|_| discrete.error("is too large"))?;
    let discrete_resource_spec = DiscreteResource { kind, value };
    Ok((value > 0).then_some(GenericResource { discrete_resource_spec }))
}
