"""The official Python client of Kubernetes: objects, watches, commands in pods, custom resources."""

import sys

from kubernetes import client, config, dynamic, utils, watch
from kubernetes.stream import stream

NAMESPACE = "python"
SLEEP = {"name": "c", "image": "busybox", "command": ["sleep", "1000"]}

config.load_kube_config(sys.argv[1])
core, apps = client.CoreV1Api(), client.AppsV1Api()


def wait_for(list_objects, is_done, *arguments):
    """Returns the first object that is done, as watched."""
    watcher = watch.Watch()
    for event in watcher.stream(list_objects, *arguments, timeout_seconds=60):
        if is_done(event):
            watcher.stop()
            return event["object"]
    raise TimeoutError(f"{list_objects.__name__} has shown nothing that is done")


core.create_namespace({"metadata": {"name": NAMESPACE}})
try:
    core.create_namespace({"metadata": {"name": NAMESPACE}})
    raise AssertionError("the second namespace should be refused")
except client.ApiException as error:
    assert (error.status, error.reason) == (409, "Conflict"), error

pod = {"metadata": {"name": "p"}, "spec": {"terminationGracePeriodSeconds": 0, "containers": [SLEEP]}}
core.create_namespaced_pod(NAMESPACE, pod)
wait_for(core.list_namespaced_pod, lambda event: event["object"].status.phase == "Running", NAMESPACE)

execute = core.connect_get_namespaced_pod_exec
streams = {"stdout": True, "stderr": True, "tty": False}
output = stream(execute, "p", NAMESPACE, command=["sh", "-c", "echo hello"], stdin=False, **streams)
assert output == "hello\n", output
shell = stream(execute, "p", NAMESPACE, command=["sh"], stdin=True, _preload_content=False, **streams)
shell.write_stdin("echo typed; exit 3\n")
shell.run_forever(timeout=30)
assert (shell.read_stdout(), shell.returncode) == ("typed\n", 3)

template = {"metadata": {"labels": {"app": "d"}}, "spec": pod["spec"]}
deployment = {
    "apiVersion": "apps/v1",
    "kind": "Deployment",
    "metadata": {"name": "d"},
    "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "d"}}, "template": template},
}
utils.create_from_yaml(client.ApiClient(), yaml_objects=[deployment], namespace=NAMESPACE)
apps.patch_namespaced_deployment_scale("d", NAMESPACE, {"spec": {"replicas": 2}})
wait_for(apps.list_namespaced_deployment, lambda event: event["object"].status.ready_replicas == 2, NAMESPACE)

names = {"plural": "shirts", "singular": "shirt", "kind": "Shirt"}
schema = {"type": "object", "properties": {"spec": {"type": "object", "properties": {"size": {"type": "integer"}}}}}
version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
definition = {
    "metadata": {"name": "shirts.example.com"},
    "spec": {"group": "example.com", "names": names, "scope": "Namespaced", "versions": [version]},
}
extensions = client.ApiextensionsV1Api()
extensions.create_custom_resource_definition(definition)


def is_served(event):
    conditions = event["object"].status.conditions or []
    return any(condition.type == "Established" and condition.status == "True" for condition in conditions)


wait_for(extensions.list_custom_resource_definition, is_served)
shirts = dynamic.DynamicClient(client.ApiClient()).resources.get(api_version="example.com/v1", kind="Shirt")
shirt = {"apiVersion": "example.com/v1", "kind": "Shirt", "metadata": {"name": "s"}, "spec": {"size": 40}}
applied = shirts.server_side_apply(shirt, namespace=NAMESPACE, field_manager="tailor")
assert applied.spec.size == 40, applied
try:
    larger = {"metadata": {"name": "s"}, "spec": {"size": "large"}}
    shirts.patch(larger, namespace=NAMESPACE, content_type="application/merge-patch+json")
    raise AssertionError("a size that is no number should be refused")
except dynamic.exceptions.UnprocessibleEntityError as error:
    assert "spec.size" in str(error.body), error

core.delete_namespace(NAMESPACE)
wait_for(core.list_namespace, lambda event: event["type"] == "DELETED" and event["object"].metadata.name == NAMESPACE)
print("finished")
