"""Velero with its node agent and its plugin for S3, installed by its own command. SeaweedFS is the S3 server."""

import json
import subprocess
from pathlib import Path

from build import TAG, Go, Image, of_program
from cluster import AddOn, apply, expect, expect_field, field, rolled_out
from harness import kubectl
from separate import Machines
from sources import GO_1_36, ours

MODULE = "github.com/vmware-tanzu/velero"
PLUGIN = "velero-plugin-for-aws"
COMMANDS = ["velero", "velero-restore-helper"]
INSIDE = "--namespace=velero"


class Velero(AddOn):
    """A deleted namespace comes back, with the files in its local volume and in its `emptyDir`."""

    def images(self) -> list[Image]:
        return [
            Image(
                "velero",
                {name: Go(f"{MODULE}/cmd/{name}", GO_1_36) for name in COMMANDS},
                links={name: f"/opt/bin/{name}" for name in COMMANDS},
                # As in its own image, the user has a name and a home, where Kopia keeps its configuration.
                script="""mkdir etc; install -d -o 1002 -g 1000 home/cnb; echo cnb:x:1000: >etc/group
                printf '%s\\n' root:x:0:0::/root:/bin/sh cnb:x:1002:1000::/home/cnb:/bin/sh >etc/passwd""",
                user="cnb:cnb",
            ),
            Image(
                PLUGIN,
                {PLUGIN: Go(f"github.com/vmware-tanzu/{PLUGIN}/{PLUGIN}", GO_1_36)},
                entrypoint=("cp", f"/opt/bin/{PLUGIN}", "/target"),
                user="65532:65532",
            ),
            of_program("weed", None),
        ]

    def install(self, _: Machines) -> None:
        apply(ours("s3"))
        create_bucket = "echo s3.bucket.create -name backups | weed shell -master 127.0.0.1:9333"
        expect_field("pod/s3", ".status.containerStatuses[0].ready", "true")
        expect(["kubectl", "exec", "s3", "--", "sh", "-c", create_bucket], "created bucket")

        apply(manifest())
        rolled_out("velero", "deployment/velero", "daemonset/node-agent")
        expect_field("backupstoragelocation/default", ".status.phase", "Available", INSIDE)

    def work(self, _: Machines, name: str) -> None:
        namespace = f"saved-{name}"
        shell_there = ["exec", f"--namespace={namespace}", "deployment/saved", "--container=main", "--", "sh", "-ec"]
        describe = "cd /data; stat -c '%n %a %u' */file; sha256sum */file"
        apply(ours("saved").replace("NAME", namespace))
        rolled_out(namespace, "deployment/saved")
        kubectl(*shell_there, "for volume in /data/*; do head -c 3M /dev/urandom >$volume/file; done")
        kubectl(*shell_there, "chown 26 /data/*/file; chmod 640 /data/*/file")
        files = kubectl(*shell_there, describe)

        velero("backup", "create", name, f"--include-namespaces={namespace}", "--default-volumes-to-fs-backup")
        expect_field(f"backup.velero.io/{name}", ".status.phase", "Completed", INSIDE)

        volume = field("persistentvolumeclaim/saved", ".spec.volumeName", f"--namespace={namespace}")
        kubectl("delete", "namespace", namespace)
        expect(["kubectl", "get", f"persistentvolume/{volume}"], "NotFound")

        velero("restore", "create", name, f"--from-backup={name}")
        expect_field(f"restore.velero.io/{name}", ".status.phase", "Completed", INSIDE)
        rolled_out(namespace, "deployment/saved")
        assert kubectl(*shell_there, describe) == files, "the restored files differ"


def manifest() -> str:
    Path("s3-credentials").write_text("[default]\naws_access_key_id = id\naws_secret_access_key = not-a-secret\n")
    images = [f"--image=localhost/velero:{TAG}", f"--plugins=localhost/{PLUGIN}:{TAG}"]
    location = "--backup-location-config=region=here,s3ForcePathStyle=true,s3Url=http://s3.default.svc:8333"
    storage = ["--provider=aws", "--bucket=backups", "--secret-file=s3-credentials", location]
    volumes = ["--use-node-agent", "--use-volume-snapshots=false"]
    objects = json.loads(velero("install", *images, *storage, *volumes, "--dry-run", "--output=json"))

    for item in objects["items"]:
        if item["kind"] in ("Deployment", "DaemonSet"):
            (container,) = item["spec"]["template"]["spec"]["containers"]
            container["env"].append({"name": "AWS_EC2_METADATA_DISABLED", "value": "true"})
    return json.dumps(objects)


def velero(*arguments: str) -> str:
    return subprocess.check_output(["velero", *arguments], text=True)
