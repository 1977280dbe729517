"""Generates small images whose layers and configurations collide as often as possible. Each prints what it sees."""

import hashlib
import io
import json
import platform
import posixpath
import tarfile

REPORT = r"""
echo "argv: $0 [$*]"
# Not the owner: Kontiki gives a working directory that it creates to the container's user.
echo "cwd: $(pwd) $(stat -c %a .), root: $(stat -c '%a %u:%g' /)"
echo "user: $(id -u):$(id -g) $(id -G | tr ' ' '\n' | sort -nu | xargs)"
echo "env: HOME=$HOME A=${A-unset} B=${B-unset}"
find /t 2>/dev/null | sort | while read -r path; do
    stat -c '%N %F %a %u:%g' "$path"
    [ -f "$path" ] && stat -c '    %s bytes, %h links, modified at %Y' "$path"
done
echo end
"""
PASSWD = "root:x:0:0::/root:/bin/sh\nweb:x:33:34::/home/web:/bin/sh\n"
GROUP = "root:x:0:\nweb:x:34:\nlogs:x:40:web\nmail:x:41:root,web\n"


def generate(random, name):
    """Returns a docker archive, and a description of it."""
    # A directory is listed after its content only where no group is inherited: unpacked layers do not record the order.
    has_setgid = random.random() < 0.6
    modes = [0o755, 0o700, 0o1777, 0o4711] + [0o2775, 0o2775] * has_setgid
    others, layers = set(), []
    for _ in range(random.randint(2, 4)):
        layers.append(list(entries(random, modes, others, lists_late=not has_setgid)))
    config = configuration(random)
    lines = [json.dumps(config)] + [f"layer {n}: {describe(e)}" for n, layer in enumerate(layers) for e in layer]
    return docker_archive(name, config, [pack(base())] + [pack(layer) for layer in layers]), "\n".join(lines)


def configuration(random):
    program = ["sh", "/bin/report"]
    entrypoint, cmd = random.choice(
        [(program, None), (None, program + ["a b"]), (program, ["$(A)", ""]), ([], program), (["/bin/sh"], program[1:])]
    )
    variables = random.sample(["A=1", "A=x=y", "B=", "B=$(A) $A", "HOME=/elsewhere"], random.randint(0, 3))
    return {
        "Entrypoint": entrypoint,
        "Cmd": cmd,
        "Env": ["PATH=/bin"] + variables,
        "WorkingDir": random.choice(["", "", "/bin", "/new/dir", "/bin/../etc/"]),
        # Only root sees all files.
        "User": random.choice([""] * 6 + ["root", "0:40", "web", "33", "web:logs", "33:7", "1234", "1234:logs"]),
    }


def entries(random, modes, others, lists_late):
    """Yields one layer. `others` are or were no directories: containerd refuses to imply one at or below them."""
    kinds = {}
    if random.random() < 0.2:
        yield entry("./", tarfile.DIRTYPE, mode=0o700)
    for _ in range(random.randint(2, 7)):
        parts = ["t"] + [random.choice("abc") for _ in range(random.randint(0, 3))]
        path, parents = "/".join(parts), ["/".join(parts[:n]) for n in range(1, len(parts))]
        kind = random.choice(["directory"] * 4 + ["file"] * 3 + ["symlink", "link", "fifo", "whiteout", "opaque"])
        files = [name for name in kinds if kinds[name] == "file"]
        is_late = lists_late and kind == "directory" and kinds.get(path) == "implied"
        if (path in kinds and not is_late) or (kind == "link" and not files) or (not parents and kind != "directory"):
            continue
        directories = parents + [path] * (kind == "opaque")
        implied = [name for name in directories if kinds.get(name) != "directory"]
        if any(f"{name}/".startswith(f"{other}/") for name in implied for other in others):
            continue
        kinds.update({parent: "implied" for parent in parents if parent not in kinds})
        kinds[path] = kind
        if kind not in ("directory", "opaque"):
            others.add(path)
        name = random.choice(["", "./", "/"]) + path
        owner = {"mode": random.choice(modes), "uid": random.choice([0, 7, 3000000]), "gid": random.choice([0, 9])}
        if kind == "directory":
            yield entry(name, tarfile.DIRTYPE, **owner)
        elif kind == "file":
            attributes = random.choice([{}, {"SCHILY.xattr.user.a": "1\n2"}])
            yield entry(name, data=b"x" * random.randint(0, 9), pax_headers=attributes, **owner)
        elif kind == "symlink":
            yield entry(name, tarfile.SYMTYPE, linkname=f"/nowhere/{random.randint(0, 9)}", **owner)
        elif kind == "link":
            yield entry(name, tarfile.LNKTYPE, linkname=random.choice(files), **owner)
        elif kind == "fifo":
            yield entry(name, tarfile.FIFOTYPE, **owner)
        elif kind == "whiteout":
            yield entry(f"{posixpath.dirname(name)}/.wh.{parts[-1]}")
        else:
            yield entry(f"{name}/.wh..wh..opq")


def base():
    with open("/bin/busybox", "rb") as busybox:
        yield entry("bin/busybox", data=busybox.read(), mode=0o755)
    for applet in ["sh", "find", "stat", "sort", "id", "tr", "xargs"]:
        yield entry(f"bin/{applet}", tarfile.SYMTYPE, linkname="busybox")
    for name, text in [("bin/report", REPORT), ("etc/passwd", PASSWD), ("etc/group", GROUP)]:
        yield entry(name, data=text.encode())


def entry(name, kind=tarfile.REGTYPE, data=b"", **fields):
    header = tarfile.TarInfo(name)
    for field, value in {"type": kind, "size": len(data), "mtime": 1000, **fields}.items():
        setattr(header, field, value)
    return header, data


def describe(entry):
    header = entry[0]
    return f"type {header.type.decode()} {header.mode:o} {header.uid}:{header.gid} {header.name} {header.linkname}"


def pack(entries):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", format=tarfile.PAX_FORMAT) as writer:
        for header, data in entries:
            writer.addfile(header, io.BytesIO(data))
    return archive.getvalue()


def docker_archive(name, config, layers):
    files = {f"{hashlib.sha256(layer).hexdigest()}.tar": layer for layer in layers}
    digests = [hashlib.sha256(layer).hexdigest() for layer in layers]
    image = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in digests]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": [f"{digest}.tar" for digest in digests]}]
    files.update({"config.json": json.dumps(image).encode(), "manifest.json": json.dumps(manifest).encode()})
    return pack(entry(file, data=data) for file, data in files.items())
