//! Writes the networks, secrets and configs of a stack.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_cache::{CachedObject, Key};
use pontoon_compose::{DesiredObject, DesiredStack, StackEvent, StackReporter, plain_message};
use pontoon_docker_types::contents::{check_template, content, set_content};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::{set_annotation, set_labels, shown_labels};
use pontoon_docker_types::spec::ReferenceKind;
use pontoon_model::names::{ANNOTATION_DOCKER_UPDATED, ANNOTATION_TEMPLATING, LABEL_DOCKER_STACK};
use pontoon_model::networks::{OverlayNetwork, OverlayNetworkSpec};
use pontoon_model::object::Object;
use serde_json::Value;

use crate::apply::account::Account;

/// Creates what is missing, and changes secrets and configs. A network keeps its settings.
pub(super) async fn write(
    account: &Account<'_>,
    desired: &DesiredStack,
    report: &StackReporter<'_>,
) -> Result<(), String> {
    for object in &desired.objects {
        let DesiredObject { kind, name, place, .. } = object;
        let present = present(account, object);
        let verb = if present.is_some() { "update" } else { "create" };

        let written = account.write(verb, kind.name(), name, || attempt(account, object)).await;
        if written.map_err(|why| format!("{place}: {}", plain_message(&why.message)))? {
            report(StackEvent::Done(format!("{verb}d {} {name}", kind.name())));
        }
        if present.is_some_and(|present| {
            *kind == ReferenceKind::Network && !has_settings(&present, object)
        }) {
            report(StackEvent::Notice(format!(
                "{place}: the network {name} keeps its previous settings; recreate it to apply \
                 the new ones"
            )));
        }
    }
    Ok(())
}

fn present(account: &Account<'_>, object: &DesiredObject) -> Option<Arc<CachedObject>> {
    let key =
        Key::new(object.kind.resource(), Some(&account.stack.namespace), object.object_name());
    account.access.view.read().entry(&key).filter(|entry| !entry.meta().is_terminating()).cloned()
}

async fn attempt(account: &Account<'_>, object: &DesiredObject) -> DockerResult<bool> {
    let (access, kind, name) = (&account.access, object.kind, &object.name);
    let (namespace, options) = (account.stack.namespace.as_str(), WriteOptions::by("docker"));
    let stamped = |mut value: Value| {
        set_annotation(&mut value, ANNOTATION_DOCKER_UPDATED, Some(Timestamp::now().to_string()));
        value
    };

    let written = match present(account, object) {
        None if kind == ReferenceKind::Network => {
            let network = stamped(object.manifest.clone());
            pontoon_services::networks::create(access, namespace, network, name).await?
        }
        None => {
            let content = stamped(object.manifest.clone());
            access.objects.create(kind.resource(), Some(namespace), content, &options).await?
        }
        Some(present)
            if present.meta().labels.get(LABEL_DOCKER_STACK) != Some(&account.stack.label()) =>
        {
            return Err(DockerError::conflict(format!(
                "the {} {name} already exists outside this stack; to use it, set `external: true` \
                 in the Compose file",
                kind.name()
            )));
        }
        Some(present) => {
            let Some(changed) = changed(&present, object)? else { return Ok(false) };
            let (name, part) = (object.object_name(), WrittenPart::None);
            access
                .objects
                .update(kind.resource(), Some(namespace), name, stamped(changed), part, &options)
                .await?
        }
    };
    access.view.apply_written(written);
    Ok(true)
}

/// A secret or config with the desired content and labels; `None` if it has them. The cluster
/// restarts the services that use a changed one.
fn changed(present: &CachedObject, desired: &DesiredObject) -> DockerResult<Option<Value>> {
    let kind = desired.kind;
    // Networks have no content, and a Secret of variables is named after it.
    let Some(wanted) = content(kind, &desired.manifest) else { return Ok(None) };
    let meta = Object::from_value(kind.resource(), desired.manifest.clone(), 0)
        .map_err(DockerError::internal)?
        .meta;

    let before = present.object.value().map_err(DockerError::internal)?;
    let mut after = before.clone();
    set_labels(&mut after, &shown_labels(&meta));
    set_annotation(
        &mut after,
        ANNOTATION_TEMPLATING,
        meta.annotations.get(ANNOTATION_TEMPLATING).cloned(),
    );
    set_content(kind, &mut after, &wanted);
    check_template(kind, &after)?;
    Ok((after != before).then_some(after))
}

fn has_settings(present: &CachedObject, desired: &DesiredObject) -> bool {
    let wanted = serde_json::from_value::<OverlayNetwork>(desired.manifest.clone());
    let (Ok(wanted), Ok(present)) = (wanted, present.object.typed::<OverlayNetwork>()) else {
        return true;
    };
    let (wanted, present) = (wanted.spec, present.spec);

    let flags =
        |spec: &OverlayNetworkSpec| [spec.internal, spec.attachable].map(|flag| flag == Some(true));
    let has_subnet =
        match wanted.subnet.as_deref().map(|subnet| (subnet, subnet.strip_prefix("0.0.0.0"))) {
            None => true,
            Some((_, Some(length))) => {
                present.subnet.as_ref().is_some_and(|subnet| subnet.ends_with(length))
            }
            Some((subnet, None)) => present.subnet.as_deref() == Some(subnet),
        };
    has_subnet && flags(&wanted) == flags(&present)
}
