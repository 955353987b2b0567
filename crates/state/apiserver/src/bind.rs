//! Binds pods to nodes.

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_RUNTIME_HANDLER, CONDITION_NO_ROOM};
use pontoon_model::object::Object;
use pontoon_model::pod_state::PodConditionType;
use pontoon_model::resource::PODS;
use pontoon_model::status::Status;
use pontoon_model::validate;
use pontoon_store::Read;
use serde_json::{Value, json};

use crate::allocation::networks;
use crate::clock;
use crate::error::{object_error, reject_invalid, type_error};
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::status::only_status;
use crate::writer::{FirstVersion, ObjectWrite, at_once};

/// The subresource of a pod.
const BINDING: &str = "binding";

/// The binding of a pod to a node.
#[derive(Clone, Copy, Debug)]
pub struct PodBinding<'b> {
    pub node: &'b str,
    /// If it is set, the binding fails when another pod has taken the name.
    pub uid: Option<&'b str>,
    /// The pod gets the labels and annotations in this metadata.
    pub metadata: &'b Value,
}

impl Objects {
    /// Binds a pod to a node. With `uid` it fails if another pod has taken the name.
    pub fn bind<'a>(
        &'a self,
        namespace: &'a str,
        pod: &'a str,
        uid: Option<&'a str>,
        node: &'a str,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            let binding = PodBinding { node, uid, metadata: &Value::Null };
            let dry_run = false;
            self.create_binding(namespace, pod, &binding, dry_run).await
        })
    }

    /// [`Objects::bind`] for the pod with the UID of this cached version, which saves reading it.
    pub fn bind_cached<'a>(
        &'a self,
        pod: &'a Object,
        node: &'a str,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            let binding = PodBinding { node, uid: Some(&pod.meta.uid), metadata: &Value::Null };
            let (first, dry_run) = (FirstVersion::Cached(pod.clone()), false);
            self.bind_from(first, ObjectRef::of(pod), binding, dry_run).await
        })
    }

    /// Carries out a binding, or only checks whether it is possible.
    pub fn create_binding<'a>(
        &'a self,
        namespace: &'a str,
        pod: &'a str,
        binding: &'a PodBinding<'a>,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            let target = ObjectRef { resource: PODS, namespace: Some(namespace), name: pod };
            self.bind_from(FirstVersion::Read(Read::Local), target, *binding, dry_run).await
        })
    }

    async fn bind_from(
        &self,
        first: FirstVersion,
        target: ObjectRef<'_>,
        binding: PodBinding<'_>,
        dry_run: bool,
    ) -> Result<Object, Status> {
        let admitted;
        let binding = if self.caller.intercepts(PODS, BINDING, Operation::Create) {
            let object = binding.to_value();
            admitted =
                self.admit_subresource(target, BINDING, Operation::Create, object, dry_run).await?;
            let node = admitted["target"]["name"].as_str().unwrap_or_default();
            PodBinding { node, uid: binding.uid, metadata: &admitted["metadata"] }
        } else {
            binding
        };
        if binding.node.is_empty() {
            return Err(Status::bad_request("target.name: Required value"));
        }
        // They would get past Pod Security, and past the pod's RuntimeClass.
        for name in [ANNOTATION_CONTAINER, ANNOTATION_RUNTIME_HANDLER] {
            if !binding.metadata["annotations"][name].is_null() {
                let why = format!("a binding cannot set the annotation {name}");
                return Err(Status::forbidden(PODS, target.name, &why));
            }
        }
        let decide = at_once(move |current| bound_pod(current, &binding));
        self.writer().change(target, first, dry_run, decide).await
    }
}

impl PodBinding<'_> {
    /// The binding as plugins see it.
    fn to_value(self) -> Value {
        let mut metadata = self.metadata.as_object().cloned().unwrap_or_default();
        metadata.extend(self.uid.map(|uid| ("uid".to_owned(), json!(uid))));
        json!({"metadata": metadata, "target": {"kind": "Node", "name": self.node}})
    }
}

/// The write that binds the pod.
fn bound_pod(current: &Object, binding: &PodBinding<'_>) -> Result<ObjectWrite, Status> {
    let PodBinding { node, uid, metadata } = *binding;
    let meta = &current.meta;
    let conflict = |why: String| Err(Status::conflict(PODS, &meta.name, &why));
    if let Some(uid) = uid.filter(|uid| *uid != meta.uid) {
        return conflict(format!(
            "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
            meta.uid
        ));
    }
    if meta.is_terminating() {
        return conflict(format!(
            "pod {} is being deleted, cannot be assigned to a host",
            meta.name
        ));
    }
    // A pod has thousands of bytes, and thousands of pods may be bound together, so the rest of the
    // pod is not decoded. As in Kubernetes, a binding has no field manager.
    let mut bound = current.edit().map_err(|e| object_error(&e))?;
    let assigned: Option<String> =
        bound.get(&["spec", "nodeName"]).map_err(|e| object_error(&e))?;
    if let Some(assigned) = assigned.filter(|node| !node.is_empty()) {
        return conflict(format!("pod {} is already assigned to node \"{assigned}\"", meta.name));
    }
    bound.set(&["spec", "nodeName"], &json!(node));
    let status: Option<Value> = bound.get(&["status"]).map_err(|e| object_error(&e))?;
    let mut pod = only_status(status);
    if let Some(status) = pod["status"].as_object_mut() {
        status.remove("nominatedNodeName");
        if let Some(Value::Array(conditions)) = status.get_mut("conditions") {
            conditions.retain(|condition| condition["type"] != CONDITION_NO_ROOM);
        }
    }
    let scheduled = json!({
        "type": PodConditionType::Scheduled,
        "status": ConditionStatus::True,
        "lastTransitionTime": clock::now(),
    });
    append_condition(&mut pod, scheduled);
    bound.set(&["status"], &pod["status"]);
    with_metadata(bound.finish(), metadata).map(ObjectWrite::Replace)
}

/// The pod with the labels and annotations of its binding.
fn with_metadata(pod: Object, metadata: &Value) -> Result<Object, Status> {
    let of_binding = |field: &str| metadata.get(field)?.as_object().filter(|map| !map.is_empty());
    let fields = ["annotations", "labels"];
    if fields.iter().all(|field| of_binding(field).is_none()) {
        return Ok(pod);
    }
    let old = pod.value().map_err(|e| object_error(&e))?;
    let mut new = old.clone();
    for field in fields {
        for (name, value) in of_binding(field).into_iter().flatten() {
            new["metadata"][field][name] = value.clone();
        }
    }
    networks::keep_attachments(&mut new, &old);
    let errors = validate::metadata(PODS, &new, &old).map_err(|e| type_error(&e))?;
    reject_invalid(PODS, &pod.meta.name, errors)?;
    Object::from_value(PODS, new, pod.meta.resource_version).map_err(|e| object_error(&e))
}

/// Appends a condition to an object's status, and removes any other with the same type.
pub(crate) fn append_condition(object: &mut Value, condition: Value) {
    let mut conditions = match object["status"]["conditions"].take() {
        Value::Array(conditions) => conditions,
        _ => Vec::new(),
    };
    conditions.retain(|other| other["type"] != condition["type"]);
    conditions.push(condition);
    object["status"]["conditions"] = Value::Array(conditions);
}
