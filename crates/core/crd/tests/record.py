#!/usr/bin/env python3
"""Sends the cases in testdata to kube-apiserver, and writes its answers to answers.json there.

Needs kube-apiserver, etcd and openssl in PATH, and PyYAML. It starts both servers on loopback, so
run it in a network namespace of its own. `src/tests/recorded.rs` describes the cases.
"""

import json
import re
import secrets
import ssl
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import yaml

Json = Any

TESTDATA = Path(__file__).parent.parent / "testdata"
TOKEN = secrets.token_hex()
TLS = ssl.create_default_context()
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
SET_BY_SERVER = ["name", "uid", "resourceVersion", "generation", "creationTimestamp"]
# The parts of messages that show Go's own types. They become an ellipsis, which matches anything.
GO_DETAILS = [
    (r'^Invalid value: \[?\{"(Rule|Name|ID)":.*?\}\]?: (?=[a-z])', "Invalid value: …: "),
    (r"json: cannot unmarshal.*", "…"),
]


def call(method: str, path: str, body: Json = None, **headers: str) -> tuple[int, Json, list[str]]:
    """Returns the code, the body and the warnings of the response."""
    kind = "application/apply-patch+yaml" if method == "PATCH" else "application/json"
    request = urllib.request.Request(
        f"https://127.0.0.1:6443{path}",
        data=None if body is None else json.dumps(body).encode(),
        headers={"Authorization": f"Bearer {TOKEN}", "Content-Type": kind, **headers},
        method=method,
    )
    try:
        response = urllib.request.urlopen(request, context=TLS, timeout=120)
    except urllib.error.HTTPError as error:
        response = error
    warnings = [json.loads(text[6:]) for text in response.headers.get_all("Warning", [])]
    return response.status, json.load(response), warnings


def wait_for(probe: Callable[[], Json]) -> Json:
    """Returns the first result that is true."""
    for _ in range(600):
        try:
            if result := probe():
                return result
        except OSError:
            pass
        time.sleep(0.2)
    raise TimeoutError


def merge(base: Json, patch: Json) -> Json:
    """A merge patch."""
    if not isinstance(patch, dict):
        return patch
    merged = dict(base) if isinstance(base, dict) else {}
    merged.update({key: merge(merged.get(key), value) for key, value in patch.items()})
    return {key: value for key, value in merged.items() if value is not None}


def definition(group: str, parts: dict[str, Json]) -> Json:
    """The CRD of a case or step."""
    schema = parts.get("schema", {"type": "object"})
    if "spec" in parts:
        schema = {"type": "object", "properties": {"spec": parts["spec"]}}
    first = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    spec = {
        "group": group,
        "scope": "Cluster",
        "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [merge(first, version) for version in parts.get("versions", [{}])],
    }
    crd = merge({"spec": spec}, parts.get("crd", {}))
    name = f"{crd['spec']['names']['plural']}.{crd['spec']['group']}"
    head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    return merge({**head, "metadata": {"name": name}}, crd)


def answer(code: int, body: Json, warnings: list[str]) -> dict[str, Json]:
    """What all answers have."""

    def plain(text: str) -> str:
        for pattern, replacement in GO_DETAILS:
            text = re.sub(pattern, replacement, text, flags=re.S)
        return text

    result: dict[str, Json] = {"warnings": sorted(warnings)} if warnings else {}
    if code == 422:
        causes = body["details"]["causes"]
        lines = (f"{c['reason']} {c['field']}: {plain(c['message'])}" for c in causes)
        result["causes"] = sorted(lines)
    elif code == 409:
        result["conflict"] = body["message"]
    elif code >= 400:
        result["refused"] = True
    return result


class Case:
    """The state of one case on the server."""

    def __init__(self, index: int, case: dict[str, Json]) -> None:
        self.case, self.group, self.objects = case, f"case{index}.example.com", 0

    def run(self) -> Json:
        """The answers to the definition and the steps."""
        answers = [self.define("POST", self.case)]
        answers += [self.step(step) for step in self.case.get("steps", [])]
        text = json.dumps(answers).replace(self.group, "example.com")
        return json.loads(text)

    def define(self, method: str, parts: dict[str, Json]) -> Json:
        """Creates or replaces a CRD."""
        crd = definition(self.group, parts)
        path = f"{DEFINITIONS}/{crd['metadata']['name']}"
        if method == "PUT":
            crd["metadata"]["resourceVersion"] = call("GET", path)[1]["metadata"]["resourceVersion"]
        code, body, warnings = call(method, path if method == "PUT" else DEFINITIONS, crd)
        result = answer(code, body, warnings)
        if code < 400:
            wait_for(lambda: call("GET", path)[1]["status"]["conditions"])
            # Nothing shows when the server's handlers have seen the change.
            time.sleep(4)
            if self.case.get("shows") == "definition":
                stored = call("GET", path)[1]
                for condition in stored["status"]["conditions"]:
                    del condition["lastTransitionTime"]
                stored["status"]["conditions"].sort(key=lambda condition: condition["type"])
                result |= {"spec": stored["spec"], "status": stored["status"]}
        return result

    def step(self, step: dict[str, Json]) -> Json:
        """Sends the request of a step."""
        version = step.get("version", "v1")
        collection = f"/apis/{self.group}/{version}/widgets"
        path = f"{collection}/w{self.objects}"
        if "define" in step or "another" in step:
            return self.define("PUT" if "define" in step else "POST", {**step}.popitem()[1])
        if step.get("get") == "table":
            table = call("GET", path, Accept="application/json;as=Table;v=v1;g=meta.k8s.io")[1]
            columns = table["columnDefinitions"][1:]
            return {"columns": columns, "cells": table["rows"][0]["cells"][1:]}
        if step.get("get") == "openapi":
            return self.openapi(version)
        if "get" in step:
            return self.written(*call("GET", path))
        head = {"apiVersion": f"{self.group}/{version}", "kind": "Widget"}
        subresource = "/status" if step.get("status") else ""
        path += f"{subresource}?fieldManager={step.get('manager', 'test')}"
        if "create" in step:
            name = {"name": f"w{self.objects + 1}"}
            body = {**head, **step["create"]}
            body["metadata"] = {**name, **body.get("metadata", {})}
            response = call("POST", f"{collection}?{path.split('?')[1]}", body)
            self.objects += response[0] < 400
        elif "update" in step:
            old = call("GET", f"{collection}/w{self.objects}")[1]
            metadata = {**old["metadata"], **step["update"].get("metadata", {})}
            response = call("PUT", path, {**old, **step["update"], "metadata": metadata})
        else:
            force = "&force=true" if step.get("force") else ""
            metadata = {"name": f"w{self.objects}", **step["apply"].get("metadata", {})}
            response = call("PATCH", path + force, {**head, **step["apply"], "metadata": metadata})
        return self.written(*response)

    def written(self, code: int, body: Json, warnings: list[str]) -> Json:
        """The answer with an object."""
        result = answer(code, body, warnings)
        if code < 400:
            entries = body["metadata"].pop("managedFields", [])
            if self.case.get("shows") == "owners":
                key = ["manager", "operation", "apiVersion", "subresource"]
                names = (" ".join(entry[k] for k in key if k in entry) for entry in entries)
                result["owners"] = {n: e["fieldsV1"] for n, e in zip(names, entries, strict=True)}
            metadata = {k: v for k, v in body["metadata"].items() if k not in SET_BY_SERVER}
            changes = {"apiVersion": None, "kind": None, "metadata": metadata or None}
            result["object"] = {
                k: changes.get(k, v) for k, v in body.items() if changes.get(k, True) is not None
            }
        return result

    def openapi(self, version: str) -> Json:
        """The published schemas, without Kubernetes' descriptions."""

        def plain(value: Json) -> Json:
            if isinstance(value, dict):
                kind = "x-kubernetes-group-version-kind"
                return {k: plain(v) for k, v in value.items() if k != kind}
            return "…" if isinstance(value, str) and "More info" in value else value

        name = ".".join([*reversed(self.group.split(".")), version, "Widget"])
        v2 = wait_for(lambda: call("GET", "/openapi/v2")[1]["definitions"].get(name))
        path = f"/openapi/v3/apis/{self.group}/{version}"
        return plain({"v2": v2, "v3": call("GET", path)[1]["components"]["schemas"][name]})


def start(directory: Path) -> list[subprocess.Popen[bytes]]:
    """Starts etcd and kube-apiserver."""
    key, certificate, tokens = directory / "key", directory / "certificate", directory / "tokens"
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test"]
        + ["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", str(key), "-out", str(certificate)],
        check=True,
        capture_output=True,
    )
    TLS.load_verify_locations(certificate)
    tokens.write_text(f"{TOKEN},admin,admin,system:masters\n")
    etcd = ["etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync"]
    server = [
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        f"--tls-cert-file={certificate}",
        f"--tls-private-key-file={key}",
        f"--token-auth-file={tokens}",
        f"--service-account-signing-key-file={key}",
        f"--service-account-key-file={key}",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-cluster-ip-range=10.96.0.0/16",
    ]
    return [subprocess.Popen(command, stderr=subprocess.DEVNULL) for command in (etcd, server)]


def main() -> None:
    """Writes one line for each answer."""
    files = sorted(TESTDATA.glob("*.yaml"))
    cases = [case for file in files for case in yaml.safe_load(file.read_text())]
    with tempfile.TemporaryDirectory() as directory:
        servers = start(Path(directory))
        try:
            wait_for(lambda: call("GET", "/api/v1/namespaces/default")[0] == 200)
            with ThreadPoolExecutor(64) as pool:
                answers = list(pool.map(lambda item: Case(*item).run(), enumerate(cases)))
        finally:
            for server in servers:
                server.kill()
                server.wait()
    blocks = []
    for case, own in zip(cases, answers, strict=True):
        lines = (json.dumps(one, ensure_ascii=False, sort_keys=True) for one in own)
        blocks.append(json.dumps(case["name"]) + ": [\n  " + ",\n  ".join(lines) + "\n]")
    (TESTDATA / "answers.json").write_text("{\n" + ",\n".join(blocks) + "\n}\n")


if __name__ == "__main__":
    main()
