"""Turns objects into a state that two clusters can share: a sorted list of `[title, facts]`, one for each object.

A title is a kind and a name. Where names may be generated, the image stands for it, so titles may repeat.
"""

import json
import re

from nodes import INDEX_LABELS

OWN_PREFIX = re.compile(r"story-\w+-x-?")


def states(scenes):
    earlier = [[], *(scene["objects"] for scene in scenes)]
    return [state(scene["codes"], scene["objects"], before) for scene, before in zip(scenes, earlier)]


def state(codes, objects, before):
    survivors = {item["metadata"]["uid"] for item in before}
    titles = {item["metadata"]["uid"]: title(item) for item in objects}
    entries = [["Answers", {"refused": [code for code in codes if code >= 300]}]]

    for item in objects:
        facts = metadata_facts(item["metadata"], titles) | status_facts(item) | own_facts(item, objects, titles)
        facts["new"] = item["metadata"]["uid"] not in survivors
        entries.append([title(item), facts])

    # To a client, a missing field is an empty one.
    entries = [[name, {fact: value for fact, value in facts.items() if value}] for name, facts in entries]
    return [
        json.loads(text) for text in sorted(OWN_PREFIX.sub("", json.dumps(each, sort_keys=True)) for each in entries)
    ]


def title(item):
    kind = item["kind"]
    metadata = item["metadata"]
    name = metadata["name"]

    if kind == "Pod":
        indexes = [f" #{metadata['labels'][label]}" for label in INDEX_LABELS if label in metadata.get("labels", {})]
        return f"Pod of {image(item)}{''.join(indexes)}"
    if kind in ["ReplicaSet", "ControllerRevision", "Job"] and name != "web":
        return f"{kind} of {image(item)}"
    if kind == "EndpointSlice" or "-pool-" in name:
        return kind
    return f"{kind} {name}"


def image(item):
    spec = item.get("data", item)["spec"]
    return image(spec["template"]) if "template" in spec else spec["containers"][0]["image"]


def metadata_facts(metadata, titles):
    owners = [
        titles.get(owner["uid"], f"unseen {owner['kind']}")
        + "".join(f", {flag}" for flag in ["controller", "blockOwnerDeletion"] if owner.get(flag))
        for owner in metadata.get("ownerReferences", [])
    ]
    annotations = metadata.get("annotations", {})

    return {
        "owners": sorted(owners),
        "finalizers": sorted(metadata.get("finalizers", [])),
        "deleting": "deletionTimestamp" in metadata,
        "labels": sorted(metadata.get("labels", {})),
        "app": metadata.get("labels", {}).get("app"),
        **{name: value for name, value in annotations.items() if re.match(r"deployment\.|batch.*failure-count", name)},
    }


def status_facts(item):
    facts = {}
    if item["kind"] == "Node":
        return facts

    for field, value in item.get("status", {}).items():
        if field == "conditions":
            facts |= {each["type"]: f"{each['status']} {each.get('reason', '')}".strip() for each in value or []}
        elif item["kind"] == "Pod" and field not in ["phase", "nominatedNodeName"]:
            continue
        elif field == "observedGeneration":
            facts["observed"] = value == item["metadata"].get("generation")
        elif field.endswith("Time") or field in ["message", "disruptedPods"]:
            facts[field] = bool(value)
        else:
            facts[field] = value
    return facts


def own_facts(item, objects, titles):
    def revision(name):
        found = [each for each in objects if each["kind"] == "ControllerRevision"]
        return name and next((image(each) for each in found if each["metadata"]["name"].endswith(name)), "unseen")

    def target(reference):
        return reference and titles.get(reference.get("uid"), "unseen")

    spec = item.get("spec", {})
    status = item.get("status", {})
    match item["kind"]:
        case "Pod":
            return {
                "node": spec.get("nodeName"),
                "hostname": spec.get("hostname"),
                "revision": revision(item["metadata"].get("labels", {}).get("controller-revision-hash")),
            }
        case "ReplicaSet":
            return {"desired": spec["replicas"]}
        case "StatefulSet":
            return {field: revision(status.get(field)) for field in ["currentRevision", "updateRevision"]}
        case "ControllerRevision":
            return {"revision": item["revision"]}
        case "CronJob":
            return {"active": sorted(map(target, status.get("active", [])))}
        case "PersistentVolume":
            return {"claim": target(spec.get("claimRef"))}
        case "Node":
            return {"taints": sorted(f"{taint['key']}:{taint['effect']}" for taint in spec.get("taints", []))}
        case "Endpoints":
            subsets = item.get("subsets") or []
            return {
                field: sorted(
                    [target(each["targetRef"]), subset["ports"][0]["port"]]
                    for subset in subsets
                    for each in subset.get(field, [])
                )
                for field in ["addresses", "notReadyAddresses"]
            }
        case "EndpointSlice":
            endpoints = [
                [
                    target(each["targetRef"]),
                    each.get("hostname", ""),
                    *sorted(filter(each["conditions"].get, each["conditions"])),
                ]
                for each in item.get("endpoints") or []
            ]
            return {"endpoints": sorted(endpoints), "ports": [port["port"] for port in item.get("ports") or []]}
    return {}
