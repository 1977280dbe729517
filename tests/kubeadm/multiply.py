"""Fills an etcd on loopback with copies of the shop's objects, as kube-apiserver has stored them.

A copy differs in the end of its name and of its uid. Their lengths stay, so the protobuf around them stays valid.
"""

import base64
import json
import re
import sys
import urllib.request

ORIGINALS = ["pods/shop/web-", "replicasets/shop/web-", "configmaps/shop/kube-root", "example.com/widgets/shop/"]
UID = re.compile(rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# etcd allows 128 operations in a transaction.
BATCH = 100


def main(count):
    originals = [first_below(f"/registry/{prefix}".encode()) for prefix in ORIGINALS]
    for start in range(0, count, BATCH):
        copies = [copy(*originals[number % len(originals)], number) for number in range(start, start + BATCH)]
        call("txn", success=[{"request_put": {"key": encode(key), "value": encode(value)}} for key, value in copies])


def first_below(prefix):
    [found] = call("range", key=encode(prefix), range_end=encode(prefix + b"\xff"), limit=1)["kvs"]
    return base64.b64decode(found["key"]), base64.b64decode(found["value"])


def copy(key, value, number):
    suffix = b"%05x" % number
    name = key.rpartition(b"/")[2]
    uid = UID.search(value)[0]
    return key[:-5] + suffix, value.replace(name, name[:-5] + suffix).replace(uid, uid[:-5] + suffix)


def call(method, **request):
    with urllib.request.urlopen(f"http://127.0.0.1:2379/v3/kv/{method}", json.dumps(request).encode()) as response:
        return json.load(response)


def encode(data):
    return base64.b64encode(data).decode()


main(int(sys.argv[1]))
