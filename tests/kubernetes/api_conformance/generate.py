#!/usr/bin/env python3
"""Writes requests to `generated/`, from the objects in `kinds/`.

`cargo xtask generate oracle` runs it and adds upstream's answers.

Needs PyYAML. Each file is a sequence for one kind in a namespace of its own, `{id}`. Mistakes are made systematically: every
value of the full object is replaced, once in a POST of a name that is taken, which answers 409 if the object is valid and
stores nothing, and once in a PUT that is a dry run.
"""

import copy
import json
import pathlib
import sys

import yaml

HERE = pathlib.Path(__file__).parent
MERGE = "application/merge-patch+json"
STRATEGIC = "application/strategic-merge-patch+json"
JSON_PATCH = "application/json-patch+json"
APPLY = "application/apply-patch+yaml"
TABLE = "application/json;as=Table;g=meta.k8s.io;v=v1"
METADATA = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"


class Kind:
    def __init__(self, key, group, seed):
        *prefix, self.plural = key.split()
        self.version = prefix[0] if prefix else group
        self.seed = seed
        self.name = seed["kind"]
        self.is_custom = "schema" in seed
        self.cluster = seed.get("cluster", False)
        root = f"/apis/{self.version}" if "/" in self.version else f"/api/{self.version}"
        self.path = f"{root}/{self.plural}" if self.cluster else f"{root}/namespaces/{{id}}/{self.plural}"
        self.names = seed.get("names") or (["{id}-a", "{id}-b"] if self.cluster else ["a", "b"])
        # Lists of cluster-wide kinds contain objects of others.
        self.all = "labelSelector=set%3D{id}" if self.cluster else ""

    def object(self, content, name=None):
        body = {"apiVersion": self.version, "kind": self.name, "metadata": {}} | copy.deepcopy(content)
        if name:
            body["metadata"]["name"] = name
        if self.cluster and name in self.names:
            body["metadata"].setdefault("labels", {})["set"] = "{id}"
        return body

    def other(self, n):
        return f"{{id}}-{n}" if self.cluster else n


def leaves(value, path=()):
    """Paths to all scalars, and to the containers that hold them."""
    members = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else None
    if path:
        yield path, value
    for key, member in members or ():
        yield from leaves(member, (*path, key))


class Changed:
    """The body of another case with one value changed, so that files stay readable."""

    def __init__(self, title, path, value):
        pointer = "".join("/" + str(key).replace("~", "~0").replace("/", "~1") for key in path)
        change = f"without {pointer}" if value is REMOVED else f"but {pointer} = {json.dumps(value, ensure_ascii=False)}"
        self.text = f'as "{title}" {change}'


REMOVED = object()
LARGE = "create a large one"


def spelled(path):
    text = ""
    for key in path:
        text += f"[{key}]" if isinstance(key, int) or "." in key or "/" in key else f".{key}"
    return text.lstrip(".")


def mistaken(value):
    """Values that are wrong in most places."""
    if isinstance(value, bool):
        return []
    if isinstance(value, (int, float)):
        return [-1]
    if isinstance(value, str):
        return ["", "-Not valid-"]
    if isinstance(value, dict):
        return [REMOVED]
    if value and isinstance(value[-1], dict):
        return [REMOVED, [*value, value[-1]]]
    return [REMOVED]


def different(value):
    """Values that are as valid, to find out what may change."""
    if isinstance(value, bool):
        return [not value]
    if isinstance(value, int):
        return [value + 1]
    if isinstance(value, str):
        return ["7" if value[:1].isdigit() else f"{value}x"]
    return []


def mutations(kind, full):
    name = kind.names[1]
    types = set()
    content = {key: value for key, value in full.items() if key not in ("apiVersion", "kind", "metadata")}
    for path, value in leaves(content):
        text = spelled(path)
        for wrong in mistaken(value):
            shown = "removed" if wrong is REMOVED else "twice" if isinstance(wrong, list) else json.dumps(wrong)
            yield f"create with {text} {shown}", "POST", kind.path, {}, Changed(LARGE, path, wrong)
        if type(value) not in types:
            types.add(type(value))
            wrong = "text" if not isinstance(value, str) else 5
            yield f"create with {text} of another type", "POST", kind.path, {}, Changed(LARGE, path, wrong)
    for path, value in leaves(content):
        for other in different(value):
            body = Changed(LARGE, path, other)
            title = f"change {spelled(path)} to {json.dumps(other)}"
            yield title, "PUT", f"{kind.path}/{name}?dryRun=All", {}, body


def reads(kind):
    first = f"{kind.path}/{kind.names[0]}"
    query = f"&{kind.all}" if kind.all else ""
    yield "get", "GET", first, {}, None
    yield "get a table", "GET", first, {"Accept": TABLE}, None
    yield "get metadata only", "GET", first, {"Accept": METADATA}, None
    yield "get what does not exist", "GET", f"{kind.path}/{kind.other('gone')}", {}, None
    yield "list", "GET", f"{kind.path}?{kind.all}", {}, None
    yield "list a table", "GET", f"{kind.path}?{kind.all}", {"Accept": TABLE}, None
    yield "list one", "GET", f"{kind.path}?limit=1{query}", {}, None
    yield "list the next page", "GET", f"{kind.path}?limit=1&continue={{continue}}{query}", {}, None
    yield "list by name", "GET", f"{kind.path}?fieldSelector=metadata.name%3D{kind.names[0]}{query}", {}, None
    yield "list by a field that cannot be selected", "GET", f"{kind.path}?fieldSelector=spec.nonsense%3Dx{query}", {}, None
    for selector in kind.seed.get("selectors", []):
        quoted = selector.replace("=", "%3D").replace("!", "%21").replace(",", "%2C")
        yield f"list by {selector}", "GET", f"{kind.path}?fieldSelector={quoted}{query}", {}, None


def metadata_mistakes(kind, minimal):
    def create(title, change, query="", headers=None):
        body = kind.object(minimal, kind.other("m"))
        change(body)
        return title, "POST", kind.path + query, headers or {}, body

    yield create("create without a name", lambda body: body["metadata"].pop("name"))
    yield create("create with a bad name", lambda body: body["metadata"].update(name="Bad_Name"))
    yield create("create with a long name", lambda body: body["metadata"].update(name="x" * 254))
    yield create("create with a bad label", lambda body: body["metadata"].update(labels={"a b": "c d"}))
    yield create("create with a bad owner", lambda body: body["metadata"].update(ownerReferences=[{"kind": "Pod"}]))
    yield create("create another kind", lambda body: body.update(kind="Nonsense"))
    yield create("create another version", lambda body: body.update(apiVersion="example.com/v9"))
    yield create("create without kind and version", lambda body: (body.pop("kind"), body.pop("apiVersion")), "?dryRun=All")
    if not kind.cluster:
        yield create("create in another namespace", lambda body: body["metadata"].update(namespace="elsewhere"))
    yield create("create with an unknown field", lambda body: body.update(nonsense=1), "?dryRun=All")
    yield create("create with an unknown field, strictly", lambda body: body.update(nonsense=1), "?fieldValidation=Strict")
    yield create("create with a bad validation", lambda body: None, "?fieldValidation=Maybe")
    yield create("dry run", lambda body: None, "?dryRun=All")
    yield create("dry run of something else", lambda body: None, "?dryRun=Some")
    yield "get what was a dry run", "GET", f"{kind.path}/{kind.other('m')}", {}, None
    if "names" not in kind.seed:
        yield create("generate a name", lambda body: (body["metadata"].pop("name"), body["metadata"].update(generateName=kind.other("gen-"))))


def writes(kind):
    minimal, full = kind.seed["minimal"], kind.seed["full"]
    first, second = (f"{kind.path}/{name}" for name in kind.names)
    label = {"metadata": {"labels": {"x": "y"}}}
    yield "replace", "PUT", first, {}, kind.object(minimal, kind.names[0]) | {}
    stale = kind.object(minimal, kind.names[0])
    stale["metadata"]["resourceVersion"] = "1"
    yield "replace an old version", "PUT", first, {}, stale
    stale = kind.object(minimal, kind.names[0])
    stale["metadata"]["uid"] = "11111111-2222-3333-4444-555555555555"
    yield "replace another object", "PUT", first, {}, stale
    yield "replace under another name", "PUT", first, {}, kind.object(minimal, kind.other("z"))
    gone = kind.other("gone")
    yield "replace what does not exist", "PUT", f"{kind.path}/{gone}", {}, kind.object(minimal, gone)
    yield "merge patch", "PATCH", first, {"Content-Type": MERGE}, label
    yield "merge patch that changes nothing", "PATCH", first, {"Content-Type": MERGE}, label
    yield "strategic merge patch", "PATCH", first, {"Content-Type": STRATEGIC}, {"metadata": {"labels": {"x": None, "z": "1"}}}
    yield "JSON patch", "PATCH", first, {"Content-Type": JSON_PATCH}, [{"op": "add", "path": "/metadata/annotations", "value": {"a": "b"}}]
    yield "JSON patch of a missing path", "PATCH", first, {"Content-Type": JSON_PATCH}, [{"op": "remove", "path": "/metadata/nonsense"}]
    yield "JSON patch whose test fails", "PATCH", first, {"Content-Type": JSON_PATCH}, [{"op": "test", "path": "/metadata/name", "value": "q"}]
    yield "patch with a bad label", "PATCH", first, {"Content-Type": MERGE}, {"metadata": {"labels": {"a b": "c"}}}
    yield "patch of another type", "PATCH", first, {"Content-Type": "text/plain"}, label
    yield "patch what does not exist", "PATCH", f"{kind.path}/{gone}", {"Content-Type": MERGE}, label
    yield from applies(kind, full)


def applies(kind, full):
    """Two managers of one object: the second wants another value."""
    name = kind.names[1]
    path = f"{kind.path}/{name}"
    labelled = {"apiVersion": kind.version, "kind": kind.name, "metadata": {"name": name, "labels": {"x": "y"}}}
    other = copy.deepcopy(labelled)
    other["metadata"]["labels"]["x"] = "z"
    headers = {"Content-Type": APPLY}
    yield "apply", "PATCH", f"{path}?fieldManager=one", headers, labelled
    yield "apply another value", "PATCH", f"{path}?fieldManager=two", headers, other
    yield "apply another value by force", "PATCH", f"{path}?fieldManager=two&force=true", headers, other
    labelled["metadata"].pop("labels")
    yield "apply no label", "PATCH", f"{path}?fieldManager=two", headers, labelled
    yield "apply without a manager", "PATCH", path, headers, labelled
    if "names" not in kind.seed:
        body = kind.object(full, kind.other("applied"))
        yield "apply a new object", "PATCH", f"{kind.path}/{kind.other('applied')}?fieldManager=one", headers, body


def subresources(kind):
    first = f"{kind.path}/{kind.names[0]}"
    if "status" in kind.seed:
        body = kind.object(kind.seed["minimal"], kind.names[0]) | {"status": kind.seed["status"]}
        body["metadata"]["labels"] = body["metadata"].get("labels", {}) | {"ignored": "yes"}
        yield "replace the status", "PUT", f"{first}/status", {}, body
        yield "get the status", "GET", f"{first}/status", {}, None
        yield "patch the status", "PATCH", f"{first}/status", {"Content-Type": MERGE}, {"status": None}
        yield "create with a status", "POST", kind.path, {}, kind.object(kind.seed["minimal"], kind.other("s")) | {"status": kind.seed["status"]}
        for path, value in leaves(kind.seed["status"]):
            for wrong in mistaken(value):
                if wrong is not REMOVED and wrong != "":
                    status = Changed("replace the status", ("status", *path), wrong)
                    shown = "twice" if isinstance(wrong, list) else json.dumps(wrong)
                    yield f"replace the status with {spelled(path)} {shown}", "PUT", f"{first}/status?dryRun=All", {}, status
    if kind.seed.get("scale"):
        scale = {"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": kind.names[0]}, "spec": {"replicas": 3}}
        yield "get the scale", "GET", f"{first}/scale", {}, None
        yield "replace the scale", "PUT", f"{first}/scale", {}, scale
        yield "patch the scale", "PATCH", f"{first}/scale", {"Content-Type": MERGE}, {"spec": {"replicas": 4}}
        yield "patch the scale to less than nothing", "PATCH", f"{first}/scale", {"Content-Type": MERGE}, {"spec": {"replicas": -4}}
        yield "get after scaling", "GET", first, {}, None


def deletes(kind):
    first, second = (f"{kind.path}/{name}" for name in kind.names)
    yield "delete another object", "DELETE", first, {}, {"preconditions": {"uid": "1"}}
    yield "delete in an unknown way", "DELETE", first, {}, {"propagationPolicy": "Sometimes"}
    yield "delete in two ways", "DELETE", first, {}, {"propagationPolicy": "Orphan", "orphanDependents": True}
    yield "delete as a dry run", "DELETE", f"{first}?dryRun=All", {}, None
    yield "delete", "DELETE", first, {}, None
    if kind.seed.get("stays"):
        return
    yield "get what was deleted", "GET", first, {}, None
    yield "delete what was deleted", "DELETE", first, {}, None
    yield "delete in the foreground", "DELETE", f"{second}?propagationPolicy=Foreground", {}, None
    yield "delete while being deleted", "DELETE", second, {}, None
    yield "release", "PATCH", second, {"Content-Type": MERGE}, {"metadata": {"finalizers": None}}
    if not kind.cluster:
        yield "delete all", "DELETE", kind.path, {}, None
        yield "list nothing", "GET", kind.path, {}, None


def definition(kind):
    group, version = kind.version.split("/")
    schema = {"openAPIV3Schema": {"type": "object"} | kind.seed["schema"]}
    spec = {
        "group": group,
        "scope": "Cluster" if kind.cluster else "Namespaced",
        "names": {"plural": kind.plural, "kind": kind.name},
        "versions": [{"name": version, "served": True, "storage": True, "schema": schema} | kind.seed.get("version", {})],
    }
    body = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"{kind.plural}.{group}"}}
    yield "define it", "POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {}, body | {"spec": spec}
    yield "wait until it is served", "AWAIT", kind.path, {}, None


def variations(value):
    """Custom kinds have no Go type that would refuse these, so their schema must."""
    values = [REMOVED, None, *different(value), 1000, "text", 0.25 if isinstance(value, (int, float)) else []]
    if isinstance(value, dict):
        values += [{}, value | {"nonsense": 1}]
    if isinstance(value, list):
        values += [[*value, value[0]], value[::-1]]
    return {"nothing" if other is REMOVED else json.dumps(other): other for other in values if other != value}


def custom_writes(kind):
    """Varies each value in each kind of write. All are dry runs."""
    owned = f"{kind.path}/{kind.other('applied')}"
    base = "apply it again"
    body = kind.object(kind.seed["full"], kind.other("applied"))
    yield base, "PATCH", f"{owned}?fieldManager=one", {"Content-Type": APPLY}, body
    for path, value in leaves(kind.seed["full"]):
        for shown, other in variations(value).items():
            what, changed = f"{spelled(path)} as {shown}", Changed(base, path, other)
            yield f"create {what}", "POST", f"{kind.path}?dryRun=All", {}, changed
            yield f"merge {what}", "PATCH", f"{owned}?dryRun=All", {"Content-Type": MERGE}, changed
            yield f"apply {what}", "PATCH", f"{owned}?dryRun=All&fieldManager=one", {"Content-Type": APPLY}, changed
            yield f"contest {what}", "PATCH", f"{owned}?dryRun=All&fieldManager=two", {"Content-Type": APPLY}, changed


def watches(kind):
    """Each watch replays the changes since the list."""
    path = f"{kind.path}/{kind.other('watched')}"
    yield "list before watching", "GET", f"{kind.path}?{kind.all}", {}, None
    yield "create while watched", "POST", kind.path, {}, kind.object(kind.seed["minimal"], kind.other("watched"))
    for title, value in [("label", "1"), ("label again", "1"), ("unlabel", None)]:
        yield f"{title} while watched", "PATCH", path, {"Content-Type": MERGE}, {"metadata": {"labels": {"seen": value}}}
    yield "delete while watched", "DELETE", path, {}, None
    watch = f"{kind.path}?watch=true&timeoutSeconds=1&resourceVersion={{listed}}"
    yield "watch", "GET", watch, {}, None
    yield "watch by label", "GET", f"{watch}&labelSelector=seen", {}, None
    yield "watch metadata only", "GET", watch, {"Accept": METADATA}, None


def sequence(kind):
    minimal, full = kind.seed["minimal"], kind.seed["full"]
    body = kind.object(full, kind.names[1])
    if kind.is_custom:
        yield from definition(kind)
    yield "create a small one", "POST", kind.path, {}, kind.object(minimal, kind.names[0])
    yield "create it again", "POST", kind.path, {}, kind.object(minimal, kind.names[0])
    yield LARGE, "POST", kind.path, {}, body
    yield from reads(kind)
    for n, more in enumerate(kind.seed.get("more", [])):
        yield f"create variant {n}", "POST", kind.path, {}, kind.object(more, kind.other(f"v{n}"))
    for n, wrong in enumerate(kind.seed.get("mistakes", [])):
        yield f"mistake {n}", "POST", kind.path, {}, kind.object(wrong, kind.other(f"w{n}"))
    yield from metadata_mistakes(kind, minimal)
    yield from mutations(kind, body)
    yield from writes(kind)
    if kind.is_custom:
        yield from custom_writes(kind)
        yield from watches(kind)
    yield from subresources(kind)
    yield from deletes(kind)


def text(cases):
    titles = set()
    for title, method, path, headers, body in cases:
        assert title not in titles, title
        titles.add(title)
        lines = [f"### {title}", f"{method} {path.rstrip('?')}"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        if body is not None:
            lines.append(body.text if isinstance(body, Changed) else json.dumps(body, ensure_ascii=False))
        yield "\n".join(lines) + "\n"


def kinds():
    for file in sorted((HERE / "kinds").glob("*.yaml")):
        content = yaml.safe_load(file.read_text())
        group = content.pop("group", "v1")
        for key, seed in content.items():
            yield Kind(key, group, seed)


def main():
    recorded = HERE / "generated"
    recorded.mkdir(exist_ok=True)
    total = 0
    for kind in kinds():
        cases = list(text(sequence(kind)))
        total += len(cases)
        folder = "custom" if kind.is_custom else kind.version.replace("/", "_")
        file = recorded / f"{folder}_{kind.plural}.txt"
        file.write_text("\n".join(cases))
        print(f"{len(cases):5} {file.name}", file=sys.stderr)
    print(f"{total:5} cases", file=sys.stderr)


if __name__ == "__main__":
    main()
