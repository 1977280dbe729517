"""Each excuse covers its case, and no fault that is planted beside it. `cargo xtask lint` runs this."""

import unittest

from deliberate import Difference, excuse

VOLUMES = [{"name": "v0", "secret": {}}, {"name": "v1", "emptyDir": {}}]
SPEC = {"containers": [{"securityContext": {}}], "volumes": VOLUMES}
SEEN = {"main: id": "1000 4000 4000"}


class Excuses(unittest.TestCase):
    def check(self, key, kubelet, deliberate, *faults):
        def of(kontiki):
            return excuse(Difference(f"main: {key}", kubelet, kontiki), SPEC, SEEN)

        if deliberate:
            self.assertIsNotNone(of(deliberate))
        for fault in [None, *faults]:
            self.assertIsNone(of(fault), fault)

    def test_only_the_permissions_of_a_volume_of_the_api_may_differ(self):
        faults = ["directory 755 0:0", "directory 755 0:2000", "directory 2755 1000:2000", "regular file 2755 0:2000"]
        self.check("volume /mnt/v0", "directory 3777 0:2000", "directory 2755 0:2000", *faults)
        self.check("volume /mnt/v1", "directory 777 0:0", None, "directory 755 0:0")

    def test_a_system_call_must_get_its_own_answer(self):
        self.check("call 425", "14", "1", "38", "22")
        self.check("call 400", "1", "38", "0", "22")
        self.check("call 470", "38", None, "0", "22")
        self.check("call 310", "1", "22", "38", "signal 31")
        self.check("call 256", "1", None, "22")
        self.check("call 165", "1", None, "14")

    def test_a_mount_may_be_stricter_but_not_looser(self):
        self.check("mount /mnt/v1", "ext4 rw", "ext4 rw nosuid", "ext4 ro nosuid")
        self.check("mount /mnt/v1", "ext4 rw nosuid", None, "ext4 rw")
        self.check("mount /sys/fs/cgroup", "tmpfs ro", None, "tmpfs rw")

    def test_only_listed_fields_of_the_summary_may_be_absent(self):
        def is_excused(field):
            return excuse(Difference(f"summary {field}", "yes", None), SPEC, SEEN) is not None

        self.assertTrue(is_excused("swap.swapUsageBytes"))
        self.assertFalse(any(map(is_excused, ["network.rxBytes", "volume.usedBytes", "containers.rootfs.usedBytes"])))

    def test_a_new_working_directory_belongs_to_the_user(self):
        self.check("cwd", "/made/here 755 0:0", "/made/here 755 1000:4000", "/made/here 755 33:0")
        self.check("cwd", "/tmp 1777 0:0", None, "/tmp 1777 1000:4000")

    def test_a_container_may_not_lose_its_cgroup_namespace(self):
        self.check("namespace cgroup", "the node's", "its own")
        self.check("namespace cgroup", "its own", None, "the node's")
