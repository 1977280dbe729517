"""Runs policies at the edges of their rules. Observes what the client gets, and the audit annotations."""

from server import CONFIG_MAPS, labelled

ASKS = "authorizer.group('').resource('pods').check('get').allowed()"
FAILS = "object.absent == 1"
OWNER = "Object.metadata.ownerReferences{apiVersion: 'v1', kind: 'A', name: 'a', uid: 'a'}"
CONFIG_MAP = {"apiVersion": "v1", "kind": "ConfigMap"}


def checks(*expressions, **fields):
    return {"validations": [{"expression": each} for each in expressions], **fields}


def named(*expressions):
    return [{"name": f"v{at}", "expression": each} for at, each in enumerate(expressions)]


def annotates(expression):
    return {"auditAnnotations": [{"key": "note", "valueExpression": expression}]}


def mutates(*expressions, **fields):
    def mutation(text):
        if text.startswith("Object"):
            return {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": text}}
        return {"patchType": "JSONPatch", "jsonPatch": {"expression": text}}

    return {"mutations": [mutation(each) for each in expressions], "reinvocationPolicy": "Never", **fields}


def with_parameters(kind, **reference):
    return {"paramKind": kind, "binding": {"paramRef": {"parameterNotFoundAction": "Deny", **reference}}}


POLICIES = {
    "null-guards": checks("!has(oldObject.data)", "!oldObject.?data.a.hasValue()", "!oldObject[?'a'].hasValue()"),
    "null-field": checks("oldObject.data == 1", "oldObject['data'] == 1"),
    "field-of-text": checks("!has(object.kind.a)", "object.kind.a == 1"),
    "several-failures": checks("false", FAILS, "true", "1 > 2"),
    "absent-request-field": checks("request.subResource == ''"),
    "reason": {"validations": [{"expression": "false", "reason": "Forbidden", "message": " no "}]},
    "failing-message": {"validations": [{"expression": "false", "messageExpression": "string(object.absent)"}]},
    "typed-variables": checks(
        "variables.v0.isLessThan(quantity('2Gi')) && variables.v1.orValue('a') == 'a'",
        "variables.v2 < duration('2h') && variables.v3 == b'a' && variables.v4[1] == 2u",
        "variables.v5.check('get').allowed()",
        variables=named(
            "quantity('1Gi')", "object.?absent", "duration('1h')", "b'a'", "{1: 2u}", "authorizer.path('/healthz')"
        ),
    ),
    "unused-variables": checks("true", variables=named(FAILS, *[ASKS] * 30)),
    "variable-counts-once": checks(*["variables.v1"] * 30, variables=named(ASKS, "variables.v0")),
    "failing-variable": checks("variables.v1", variables=named(FAILS, "variables.v0")),
    "costly-expression": checks(" && ".join([ASKS] * 3), "false"),
    "costly-policy": checks("false", *[ASKS] * 29),
    "costly-conditions": checks("true", matchConditions=named(*[ASKS] * 8)),
    "separate-budgets": checks(*[ASKS] * 28, matchConditions=named(*[ASKS] * 7)),
    "failing-conditions": checks("true", matchConditions=named(FAILS, "object.other == 1")),
    "false-condition": checks("false", matchConditions=named(FAILS, "false")),
    "namespace-in-condition": checks("false", matchConditions=named("namespaceObject == null")),
    "annotation-trimmed": annotates("' a '"),
    "annotation-null": annotates("null"),
    "annotation-fails": annotates("string(object.absent)"),
    "annotation-per-parameter": annotates("string(params.kind)") | with_parameters(CONFIG_MAP, selector={}),
    "parameter-managers": checks("!has(params.metadata.managedFields)") | with_parameters(CONFIG_MAP, name="one"),
    "parameter-absent": checks("true") | with_parameters(CONFIG_MAP, name="absent"),
    "parameter-unbound": checks("!has(params.data)", paramKind=CONFIG_MAP),
    "parameter-unknown": checks("true") | with_parameters({"apiVersion": "a.example/v1", "kind": "A"}, name="a"),
    "parameter-unknown-unbound": checks("true", paramKind={"apiVersion": "a.example/v1", "kind": "A"}),
    "parameter-scope": checks("true")
    | with_parameters({"apiVersion": "v1", "kind": "Namespace"}, name="default", namespace="default"),
    "mutation-merges": mutates("Object{data: {'c': 'd'}}", "Object{data: {'e': object.data.c}}"),
    "mutation-fails": mutates("Object{data: {'c': object.absent}}", "Object{data: {'e': 'f'}}"),
    "mutation-optional": mutates("Object{?data: object.?absent, ?immutable: optional.of(true)}"),
    "mutation-repeats": mutates("Object{data: {'a': object.data.a + '!'}}", reinvocationPolicy="IfNeeded"),
    "mutation-atomic": mutates(f"Object{{metadata: Object.metadata{{ownerReferences: [{OWNER}]}}}}"),
    "mutation-parameter-absent": mutates("Object{}") | with_parameters(CONFIG_MAP, name="absent"),
    "patch-below-absent": mutates("[JSONPatch{op: 'add', path: '/a/b', value: 1}]"),
    "patch-test-fails": mutates("[JSONPatch{op: 'test', path: '/data/a', value: 'c'}]"),
    "patch-unknown-field": mutates("[JSONPatch{op: 'add', path: '/colour', value: 1}]"),
}
# Fields of the policy, and of its binding.
VARIANTS = {
    "deny": ({}, {"validationActions": ["Deny", "Audit"]}),
    "warn": ({}, {"validationActions": ["Warn"]}),
    "ignore": ({"failurePolicy": "Ignore"}, {}),
}


def observe(server):
    for name in ["one", "two"]:
        server.create(CONFIG_MAPS, name, data={"a": "b"})

    names = []
    for case, policy in POLICIES.items():
        for variant, (fields, actions) in VARIANTS.items():
            is_mutating = "mutations" in policy
            if is_mutating and variant == "warn":
                continue

            names.append(name := f"{case}.{variant}")
            spec = policy | fields | {"matchConstraints": labelled(name)}
            binding = spec.pop("binding", {}) | ({} if is_mutating else actions)
            server.bind(name, spec, **binding)
    server.wait_for_policies()

    seen = {}
    for name in names:
        sample = {"metadata": {"name": "sample", "labels": {"case": name}}, "data": {"a": "b"}}
        seen[name] = server.observe("POST", f"{CONFIG_MAPS}?dryRun=All", sample)

    server.read_audit_log()
    return seen
