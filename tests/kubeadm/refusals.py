"""What `kontiki import` says and refuses while the old control plane still runs."""

import kubeadm
from isolation import printed

TARGET = "--data-dir $PWD/trial/server --config $PWD/trial/config.yaml"
SPOILED_FILES = """
rm -rf trial other; mkdir trial
head -c $(($(stat -c %s trial.db) / 2)) trial.db >truncated.db
kubeadm init phase certs ca --cert-dir $PWD/other --kubernetes-version $(kubeadm version -o short)
kubeadm init phase certs sa --cert-dir $PWD/other
sed 's/kube-apiserver:v1.*/kube-apiserver:v1.99.0/' /etc/kubernetes/manifests/kube-apiserver.yaml >newer.yaml
"""
PKI = "/etc/kubernetes/pki"

# What is wrong, the files that replace the right ones, and a word that the refusal has to contain.
CASES = [
    ("a truncated snapshot", {"trial.db": "truncated.db"}, "truncated"),
    ("a wrong encryption key", {kubeadm.ENCRYPTION: "other-encryption.yaml"}, "decrypt"),
    ("a wrong sa.key", {f"{PKI}/sa.key": "other/sa.key"}, "sa.key"),
    ("a wrong ca.key", {f"{PKI}/ca.key": "other/ca.key"}, "ca.key"),
    ("another cluster's token keys", {f"{PKI}/sa.key": "other/sa.key", f"{PKI}/sa.pub": "other/sa.pub"}, "sa."),
    ("another cluster's CA", {f"{PKI}/ca.key": "other/ca.key", f"{PKI}/ca.crt": "other/ca.crt"}, "ca.crt"),
    ("a newer Kubernetes", {"/etc/kubernetes/manifests/kube-apiserver.yaml": "newer.yaml"}, "1.99"),
]


def check(site):
    """A dry run writes nothing, and damaged or foreign input is refused by name."""
    first = site.first
    kubeadm.save_snapshot(first, "trial.db")
    first.run(SPOILED_FILES)
    first.write("other-encryption.yaml", kubeadm.encryption_config())

    report = first.run(f"kontiki import trial.db {TARGET} --dry-run 2>&1")
    assert "still answers" in report, f"no warning about the old control plane:\n{report}"
    assert not first.run("ls -A trial"), "the dry run wrote files"

    # This shows that it is the replaced file that each case is refused for.
    accepted = import_with(first, {})
    assert accepted.returncode == 0, printed(accepted)

    usual = printed(accepted).splitlines()
    faults = [fault for case in CASES if (fault := judge(first, usual, *case))]
    assert not faults, "\n".join(faults)


def judge(machine, usual, what, replacements, word):
    """Returns what is wrong with the refusal, if anything. The `usual` lines name files too, so they do not count."""
    result = import_with(machine, replacements)
    if result.returncode == 0:
        return f"{what} was imported"
    if written := machine.run("find trial -type f"):
        return f"the refusal of {what} left {written}"

    reasons = [line.strip() for line in printed(result).splitlines() if word in line and line not in usual]
    if not reasons:
        return f"the refusal of {what} does not say {word!r}:\n{printed(result)}"

    print(f"  {what}: {reasons[0]}")
    return None


def import_with(machine, replacements):
    """Only the import sees the replacements, so the cluster goes on with its own files."""
    machine.run("rm -rf trial; mkdir trial")
    mounts = "".join(f"mount --bind {source} {target}; " for target, source in replacements.items())
    return machine.attempt(f"unshare --mount sh -ec '{mounts}kontiki import trial.db {TARGET} --yes'")
