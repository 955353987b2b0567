//! What one seed does: it defines a kind, and writes its objects while the definition changes and
//! policies are added. Then it reads all of that back, and deletes it.

use http::Method;
use pontoon_store::Store;
use serde_json::{Value, json};

use super::changes::add_members;
use super::client::{Call, Client, JSON};
use super::dice::Dice;
use super::kind::{Source, Version};
use super::writes::{self, MERGE_PATCH};
use super::{reads, schemas};
use crate::tests::cluster::{DEFINITIONS, TestResponse};

const STEPS: usize = 30;
const ATTEMPTS_TO_DEFINE: usize = 6;
const ADMISSION: &str = "admissionregistration.k8s.io/v1";
/// What only policies can see, by its type.
const OF_POLICIES: [(&str, &str); 4] = [
    ("string", "request.operation"),
    ("dyn", "dyn(namespaceObject == null)"),
    ("string", "request.resource.resource"),
    ("bool", "authorizer.group('').resource('pods').namespace('a').check('get').allowed()"),
];

struct Run {
    dice: Dice,
    client: Client,
    /// Of the namespace, and the beginning of all other names.
    name: String,
    versions: Vec<Version>,
    /// See [`schemas::versions`].
    roots: Vec<Value>,
    /// The paths of the policies and their bindings.
    policies: Vec<String>,
    stored_writes: usize,
}

/// Returns how many writes of objects have succeeded.
pub(super) async fn run(store: Store, seed: u64) -> usize {
    let (dice, client, name) = (Dice::new(seed), Client::new(store, seed), format!("seed{seed}"));
    let (versions, roots, policies) = Default::default();
    let mut run = Run { dice, client, name, versions, roots, policies, stored_writes: 0 };
    run.create_namespace().await;
    let is_custom = run.dice.chance(85);
    if !is_custom {
        run.versions = vec![Version::built_in(&mut run.dice, &run.name)];
    } else if !run.define().await {
        return 0;
    }
    for _ in 0..STEPS {
        match run.dice.below(30) {
            0 | 1 if is_custom => run.redefine().await,
            _ if run.versions.is_empty() => {}
            2 if is_custom => run.add_policy().await,
            3 | 4 => run.read().await,
            _ => run.write().await,
        }
    }
    run.read_back().await;
    if is_custom {
        run.check_and_delete_definition().await;
    }
    run.stored_writes
}

impl Run {
    fn group(&self) -> String {
        format!("{}.example.com", self.name)
    }

    fn definition_path(&self) -> String {
        format!("{DEFINITIONS}/widgets.{}", self.group())
    }

    async fn create_namespace(&mut self) {
        let accounts = format!("/api/v1/namespaces/{}/serviceaccounts", self.name);
        for (path, name) in [("/api/v1/namespaces", self.name.as_str()), (&accounts, "default")] {
            let object = json!({"metadata": {"name": name}});
            self.client.must(Call::new(Method::POST, path, JSON, &object)).await;
        }
    }

    fn nearly_valid_versions(&mut self) -> Value {
        let mut versions = schemas::versions(&mut self.dice, &mut self.roots);
        if self.dice.chance(20) {
            add_members(&mut self.dice, &mut versions[0]["schema"]["openAPIV3Schema"], "keyword");
        }
        versions
    }

    async fn define(&mut self) -> bool {
        for _ in 0..ATTEMPTS_TO_DEFINE {
            self.roots.clear();
            let mut spec = self.dice.json("definition");
            spec["group"] = json!(self.group());
            spec["versions"] = self.nearly_valid_versions();
            let definition = json!({
                "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                "metadata": {"name": format!("widgets.{}", self.group())}, "spec": spec,
            });
            let call = writes::create(&mut self.dice, DEFINITIONS, definition, false);
            if self.send_definition(&call).await {
                return true;
            }
        }
        false
    }

    async fn redefine(&mut self) {
        let patch = json!({"spec": {"versions": self.nearly_valid_versions()}});
        let path = self.definition_path();
        let call = writes::call(&mut self.dice, Method::PATCH, &path, MERGE_PATCH, patch);
        self.send_definition(&call).await;
    }

    /// Returns whether it was accepted.
    async fn send_definition(&mut self, call: &Call) -> bool {
        let response = self.client.send(call).await;
        if response.code < 300 {
            self.client.objects.establish(&format!("widgets.{}", self.group())).await.unwrap();
            self.versions = Version::all_of(&response.json(), &self.name);
        }
        response.code < 300
    }

    async fn add_policy(&mut self) {
        let Source::Schema(schema) = &self.dice.pick(&self.versions).source else { return };
        let variable = *self.dice.pick(&["object", "object", "object", "oldObject"]);
        let mut operands = schemas::operands(schema, variable);
        operands.extend(OF_POLICIES.map(|(rule, text)| (rule, text.to_owned())));
        let kind = *self.dice.pick(&["Validating", "Validating", "Mutating"]);
        let (rule, name) = (kind.to_lowercase(), format!("{}-{}", self.name, self.policies.len()));
        let mut policy = self.dice.json_with(&rule, &operands);
        policy["matchConstraints"] = json!({"resourceRules": [{
            "operations": ["CREATE", "UPDATE"], "apiGroups": [self.group()], "apiVersions": ["*"],
            "resources": [self.dice.pick(&["widgets", "widgets", "*/*"])],
        }]});
        let mut binding = json!({"policyName": name});
        if kind == "Validating" {
            let action = if self.dice.chance(10) { "Deny" } else { "Warn" };
            binding["validationActions"] = json!([action, "Audit"]);
        }
        let parts = [("Policy", "policies", policy), ("PolicyBinding", "policybindings", binding)];
        for (suffix, plural, spec) in parts {
            let collection = format!("/apis/{ADMISSION}/{rule}admission{plural}");
            let object = json!({
                "apiVersion": ADMISSION, "kind": format!("{kind}Admission{suffix}"),
                "metadata": {"name": name}, "spec": spec,
            });
            let call = writes::create(&mut self.dice, &collection, object, false);
            let response = self.client.send(&call).await;
            let created = response.json()["metadata"]["name"].take();
            let Some(created) = created.as_str() else { return };
            self.policies.push(format!("{collection}/{created}"));
        }
        // A server that runs follows policies with a delay.
        self.client.restart();
    }

    async fn read(&mut self) {
        let collection = &self.dice.pick(&self.versions).collection;
        let path = match self.dice.chance(70) {
            true => format!("{collection}?{}", self.dice.text("list_query")),
            false => format!("{collection}/a/{}", self.dice.pick(&["scale", "status"])),
        };
        self.client.send(&Call::read(&path, JSON)).await;
    }

    async fn write(&mut self) {
        let version = self.dice.pick(&self.versions);
        let name = *self.dice.pick(&["a", "a", "b"]);
        let path = format!("{}/{name}", version.collection);
        let stored = self.client.send(&Call::read(&path, JSON)).await;
        let stored = (stored.code == 200).then(|| stored.json());
        let call = writes::any(&mut self.dice, version, name, stored);
        let dry_run = Call { path: format!("{}&dryRun=All", call.path), ..call.clone() };
        // A deletion with a body has its options there.
        let has_dry_run = call.method != Method::DELETE && self.dice.chance(40);
        let expected = if has_dry_run { Some(self.client.send(&dry_run).await) } else { None };
        let response = self.client.send(&call).await;
        if let Some(expected) = expected {
            let [dry, real] = [&expected, &response].map(|one| outcome(one, version.is_custom()));
            assert!(
                dry == real,
                "{}\nthe dry run: {:.2000}",
                call.with(&response),
                expected.text()
            );
        }
        let written = response.json();
        self.stored_writes += usize::from(response.code < 300);
        let is_whole = response.code < 300 && written["kind"] == version.kind;
        if is_whole
            && version.is_stored
            && written["metadata"]["deletionTimestamp"].is_null()
            && call.method != Method::DELETE
        {
            let name = written["metadata"]["name"].as_str().unwrap();
            let read =
                self.client.get(&format!("{}/{}", version.collection, reads::escaped(name))).await;
            assert!(
                read == written,
                "{}\nread back: {:.2000}",
                call.with(&response),
                read.to_string()
            );
        }
    }

    /// Reads all versions, again from a new server, and deletes the policies and the objects.
    async fn read_back(&mut self) {
        let mut lists = Vec::new();
        for version in &self.versions {
            lists.push(reads::objects(&mut self.client, version).await);
        }
        for path in &self.policies {
            self.client.must(Call::new(Method::DELETE, path, JSON, &Value::Null)).await;
        }
        self.client.restart();
        for (version, before) in self.versions.iter().zip(lists) {
            let after = reads::objects(&mut self.client, version).await;
            assert!(before == after, "{}: a new server has other objects", version.collection);
        }
        if !self.versions.is_empty() {
            let collection = &self.dice.pick(&self.versions).collection;
            self.client.must(Call::new(Method::DELETE, collection, JSON, &Value::Null)).await;
            let left = self.client.get(collection).await;
            for metadata in left["items"].as_array().unwrap().iter().map(|one| &one["metadata"]) {
                assert!(metadata["deletionTimestamp"].is_string(), "not deleted: {metadata}");
            }
        }
    }

    async fn check_and_delete_definition(&mut self) {
        let path = self.definition_path();
        self.client
            .get(&format!("{DEFINITIONS}?fieldSelector=metadata.name%3Dwidgets.{}", self.group()))
            .await;
        reads::documents(&mut self.client, &self.versions, self.dice.chance(10)).await;
        self.client.must(Call::new(Method::DELETE, &path, JSON, &Value::Null)).await;
        let release = json!({"metadata": {"finalizers": null}});
        self.client.must(Call::new(Method::PATCH, &path, MERGE_PATCH, &release)).await;
    }
}

/// What a dry run must have in common with its write. Built-in objects have more that is chosen.
fn outcome(response: &TestResponse, is_custom: bool) -> (u16, Value) {
    if response.code >= 300 || !is_custom {
        return (response.code, Value::Null);
    }
    let mut object = response.json();
    let metadata = object["metadata"].as_object_mut().unwrap();
    metadata.retain(|name, _| !["uid", "resourceVersion", "creationTimestamp"].contains(&&**name));
    if let Some(Value::Array(owners)) = metadata.get_mut("managedFields") {
        owners.iter_mut().for_each(|owner| owner["time"] = Value::Null);
        owners.sort_by_key(Value::to_string);
    }
    (response.code, object)
}
