"""Runs CEL's conformance tests as validations of policies. They are fetched as a Go module.

Kubernetes turns on only some of CEL, and some of that in an older version. So a test need not pass: it must end as it
does on Kubernetes. Tests that need messages of Protocol Buffers or containers are left out.
"""

import json
import re
import subprocess
from collections import Counter
from pathlib import Path

import textproto
from server import REGISTRATION, labelled

# The version in the go.mod of Kubernetes 1.37.
MODULE = "cel.dev/expr@v0.25.1"
TESTS_PER_POLICY = 40
PASSES = "passes"
REFUSED = "does not compile"


class Inexpressible(Exception):
    """No policy can have such a value or variable."""


def observe(server):
    tests = list(read_tests())
    seen = {test["case"]: {"outcome": REFUSED} for test in tests}

    compiled = {}
    for start in range(0, len(tests), TESTS_PER_POLICY):
        label = f"tests-{start}"
        if accepted := compiling(server, tests[start : start + TESTS_PER_POLICY]):
            server.bind(label, policy(label, accepted))
            compiled[label] = accepted
    server.wait_for_policies()

    for label, accepted in compiled.items():
        for at, test in enumerate(accepted):
            seen[test["case"]] = {"outcome": outcome(test, server.try_config_map(label, f"t{at}"))}

    counts = Counter(each["outcome"] for each in seen.values())
    print(f"{counts[PASSES]} of {len(seen)} tests pass, and {counts[REFUSED]} do not compile")
    return seen


def compiling(server, tests):
    body = {"metadata": {"name": "trial"}, "spec": policy("trial", tests)}
    answer = server.send("POST", f"{REGISTRATION}/validatingadmissionpolicies?dryRun=All", body)
    refused = {cause["field"] for cause in answer["body"].get("details", {}).get("causes", [])}
    return [test for at, test in enumerate(tests) if f"spec.variables[{at}].expression" not in refused]


def policy(label, tests):
    """The name of the object selects the test."""

    def validation(at, expected):
        found = f"dyn(variables.t{at})"
        is_right = f"{found} == {expected} && type({found}) == type(dyn({expected}))"
        if expected is None or "nan" in expected.lower():
            is_right = f"{found} != {found}"

        is_other = f"object.metadata.name != 't{at}'"
        message = f"{is_other} ? '' : 'gives ' + strings.quote('%s'.format([{found}]))"
        return {"expression": f"{is_other} || {is_right}", "messageExpression": message, "message": "gives a value"}

    return {
        "matchConstraints": labelled(label),
        "variables": [{"name": f"t{at}", "expression": test["expression"]} for at, test in enumerate(tests)],
        "validations": [validation(at, test["expected"]) for at, test in enumerate(tests)],
    }


def outcome(test, answer):
    if answer["code"] == 201:
        return PASSES if test["expected"] else "gives NaN"

    message = answer["body"]["message"].partition("denied request: ")[2]
    if message.startswith("gives "):
        return message
    assert "resulted in error" in message, answer
    return "fails" if test["expected"] else PASSES


def read_tests():
    module = json.loads(subprocess.check_output(["go", "mod", "download", "-json", MODULE], cwd="/"))
    for file in sorted(Path(module["Dir"], "tests/simple/testdata").glob("*.textproto")):
        for section in textproto.parse(file.read_text()).get("section", []):
            for at, test in enumerate(section.get("test", [])):
                case = f"{file.stem}/{section['name'][0].decode()}/{at}-{test['name'][0].decode()}"
                try:
                    yield {"case": case, "expression": expression(test), "expected": expected_value(test)}
                except Inexpressible:
                    continue


def expression(test):
    text = test["expr"][0].decode()
    if "container" in test or "check_only" in test or re.search(r"(TestAllTypes|google\.protobuf\.\w+) ?\{", text):
        raise Inexpressible

    for binding in test.get("bindings", []):
        name = binding["key"][0].decode()
        if not name.isidentifier():
            raise Inexpressible
        text = f"[{literal(binding['value'][0]['value'][0])}].map({name}, {text})[0]"
    return text


def expected_value(test):
    """`None` for an error."""
    if "eval_error" in test or "any_eval_errors" in test:
        return None
    if "typed_result" in test:
        return literal(test["typed_result"][0]["result"][0])
    return literal(test["value"][0]) if "value" in test else "true"


def literal(value):
    def part(each):
        return f"dyn({literal(each)})"

    [(kind, [content])] = value.items()
    match kind.removesuffix("_value"):
        case "null":
            return "null"
        case "bool" | "int64":
            return content.lower()
        case "uint64":
            return f"{content}u"
        case "double":
            return f"double('{content}')"
        case "string":
            return "'" + "".join(f"\\U{ord(letter):08x}" for letter in content.decode()) + "'"
        case "bytes":
            return "b'" + "".join(f"\\x{byte:02x}" for byte in content) + "'"
        case "type":
            return content.decode()
        case "list":
            return "[" + ", ".join(map(part, content.get("values", []))) + "]"
        case "map":
            entries = [f"{part(each['key'][0])}: {part(each['value'][0])}" for each in content.get("entries", [])]
            return "{" + ", ".join(entries) + "}"
    raise Inexpressible
