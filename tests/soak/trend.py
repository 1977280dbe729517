"""Decides what grows.

The first third of a run is the warm-up, and the lowest values of the other two are compared. A leak raises that floor;
compactions, flushes and clients that move between servers do not.
"""

# By process and resource.
Sample = dict[tuple[str, str], int]

# How far a floor may rise: by this much, or by this share.
ALLOWANCE = {
    "memory kB": (1024, 0.05),
    "descriptors": (3, 0),
    # Pools of threads grow and shrink with the load.
    "threads": (3, 0),
    # One segment.
    "log kB": (17 * 1024, 0),
    "state kB": (1024, 0.15),
    "disk kB": (32, 0),
    "mounts": (0, 0),
    "cgroups": (0, 0),
    "processes": (0, 0),
    "links": (0, 0),
    "nftables bytes": (0, 0.05),
}


def grown(samples: list[Sample]) -> list[str]:
    """
    >>> def run(values): return grown([{("node", "descriptors"): value} for value in values])
    >>> run(range(30))
    ['descriptors of node']
    >>> run([*range(10), *[50] * 20])  # A warm-up.
    []
    >>> run([50, 90, 130, 170] * 8)  # A sawtooth.
    []
    """
    found = []
    for process, resource in samples[0]:
        _, before, after = floors(samples, (process, resource))
        amount, share = ALLOWANCE[resource]
        if after - before > max(amount, before * share):
            found.append(f"{resource} of {process}")
    return found


def floors(samples: list[Sample], key: tuple[str, str]) -> list[int]:
    values, length = [sample[key] for sample in samples], len(samples)
    return [min(values[length * third // 3 : length * (third + 1) // 3]) for third in range(3)]


def table(samples: list[Sample]) -> str:
    rows = [("", ["warm-up", "middle", "end"]), *((" ".join(key), floors(samples, key)) for key in samples[0])]
    return "\n".join(f"{name:26}" + "".join(f"{value:>10}" for value in values) for name, values in rows)


def csv(samples: list[Sample]) -> str:
    rows = [map(" ".join, samples[0]), *(map(str, sample.values()) for sample in samples)]
    return "".join(",".join(row) + "\n" for row in rows)
