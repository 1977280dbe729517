"""Chooses the published figures from the results of `kontiki bench`, and formats them as Markdown."""

import sys
from collections.abc import Iterable
from dataclasses import dataclass
from statistics import median
from typing import Any

# The output of `kontiki bench --output=json`.
Results = dict[str, Any]

VERDICTS = {"better": "better", "worse": "**worse**", "not-shown": "within the noise"}
DOUBTS = {"too-few-pairs": "too few pairs", "too-few-samples": "too few samples", "too-noisy": "too noisy to tell"}
FAULTS = {"kill": "kill -9", "term": "SIGTERM", "stop": "SIGSTOP"}

# A row's title, the name of its results, its load and its measure.
Source = tuple[str, str, str, str]
STORE: list[Source] = [
    ("put, 1 client, p50", "store", "put:1", "p50"),
    ("put, 1 client, p99", "store", "put:1", "p99"),
    ("put, 1 client, through a follower, p50", "follower", "put:1", "p50"),
    ("put, 1 client, CPU time of the busiest thread", "store", "put:1", "busiest thread"),
    ("put, 1 client, beside 100 watchers, one never reading, p50", "others", "watch-slow:100", "p50"),
    ("put, 64 clients", "store", "put:64", "operations"),
    ("put, 64 clients, p99", "store", "put:64", "p99"),
    ("put, 64 clients, CPU time of all three", "store", "put:64", "processor"),
    ("put, 64 clients, written by all three", "store", "put:64", "written"),
    ("put, 64 clients, memory of the largest member", "store", "put:64", "memory"),
    ("put, 1,000 clients", "store", "put:1000", "operations"),
    ("put, 1,000 clients, p99", "store", "put:1000", "p99"),
    ("txn, 64 clients", "store", "txn:64", "operations"),
    ("txn, 64 clients, p99", "store", "txn:64", "p99"),
    ("get, linearizable, 64 clients", "store", "get:64", "operations"),
    ("get, linearizable, 64 clients, p99", "store", "get:64", "p99"),
    ("range of 1,000 keys, p50", "store", "range-1k:1", "p50"),
    ("range of 100,000 keys, p50", "others", "range-100k:1", "p50"),
    ("renewal of a lease, 1 client, p50", "others", "lease-keep-alive:1", "p50"),
    ("watch, 1 watcher, p50", "store", "watch-latency:1", "p50"),
    ("watch, 1 watcher, p99", "store", "watch-latency:1", "p99"),
    ("watch, 100 watchers, p50", "store", "watch-latency:100", "p50"),
    ("watch, 100 watchers, p99", "store", "watch-latency:100", "p99"),
    ("watch, 100 watchers, 200 puts a second, p50", "paced", "watch-latency:100", "p50"),
    ("one put to 10,000 watchers, last event, p50", "store", "watch-fan-out:10000", "p50"),
    ("one put to 10,000 watchers, last event, p99", "store", "watch-fan-out:10000", "p99"),
]
DISTANCE: list[Source] = [
    (f"{operation}, {clients} on each, {measure}", "distance", f"{operation}:{count}", measure)
    for count, clients in [(3, "one client"), (300, "100 clients")]
    for operation in ["put", "get"]
    for measure in ["p50", "p99"]
]
MEMORY: list[Source] = [
    ("memory of the largest member with these keys", "memory", "fill:64", "memory"),
    ("filling, 64 clients", "memory", "fill:64", "operations"),
    ("filling, written by all three", "memory", "fill:64", "written"),
    ("restart of a follower, ready after", "memory", "restart:1", "p50"),
]
KUBERNETES: list[Source] = [
    ("Create pods, 32 clients", "api", "create pods, 32 clients", "rate"),
    ("Patch pods, 32 clients", "api", "patch pods, 32 clients", "rate"),
    ("Get pods, 32 clients", "api", "get pods, 32 clients", "rate"),
    ("Run 20 Deployments of 50 pods with Services on 100 nodes", "rollout", "run 1000 pods on 100 nodes", "time"),
    ("Roll them to a new version", "rollout", "roll them to a new version", "time"),
    ("Memory after that", "rollout", "memory of servers after that", "all"),
    ("Events stored by then, per pod", "rollout", "Events after that", "per pod"),
    ("CPU when idle without nodes", "api", "CPU of idle servers", "CPU"),
    ("Memory then", "api", "memory of idle servers", "all"),
]


@dataclass(frozen=True)
class Headline:
    title: str
    peer: str
    ours: float
    theirs: float
    unit: str


def headlines(results: dict[str, Results]) -> list[Headline]:
    def headline(title: str, peer: str, name: str, load: str, measure: str) -> Headline:
        row = find(results[name], load, measure)
        return Headline(title, peer, row["first"], row["second"], row["unit"])

    def pause(title: str, fault: str) -> Headline:
        ours, theirs = (median_of(trials(results["failover"], fault, name), "gap_us") for name in ["kontiki", "etcd"])
        return Headline(title, "etcd", ours, theirs, "µs")

    return [
        headline("Write latency, one client", "etcd", "store", "put:1", "p50"),
        headline("Watch latency, from a write to its event", "etcd", "store", "watch-latency:1", "p50"),
        pause("Pause in writes after the leader is killed", "kill"),
        pause("Pause in writes after the leader falls silent, as when its plug is pulled", "stop"),
        headline("Writes, 64 clients", "etcd", "store", "put:64", "operations"),
        headline("Memory under those writes", "etcd", "store", "put:64", "memory"),
        headline("Creating pods, 32 clients", "Kubernetes", "api", "create pods, 32 clients", "rate"),
        headline("Memory after rolling 1,000 pods", "Kubernetes", "rollout", "memory of servers after that", "all"),
    ]


def summary(headlines: list[Headline]) -> str:
    """The chart, with its figures as the alternative text."""
    text = "; ".join(
        f"{line.title}: {quantity(line.ours, line.unit)} against {quantity(line.theirs, line.unit)} for {line.peer}"
        for line in headlines
    )
    return f"![{text}](docs/reference/benchmarks.svg)"


def reference(results: dict[str, Results]) -> dict[str, str]:
    """The tables of benchmarks.md, by their names."""
    starts = [results[name]["servers"] for name in ["store", "others", "memory", "follower", "paced"]]
    ours, theirs = (median(servers[side]["idle_bytes"] / 1e6 for servers in starts) for side in (0, 1))
    idle = ["memory of an idle member", quantity(ours, "MB"), quantity(theirs, "MB"), f"{ours / theirs:.2f}"]

    store = [[*cells(results, source), verdict(results, source)] for source in STORE]
    distance = [cells(results, source) for source in DISTANCE]
    memory = [idle, *(cells(results, source) for source in MEMORY)]
    kubernetes = [cells(results, source) for source in KUBERNETES]

    return {
        "store": table("Measure|Kontiki|etcd|Kontiki / etcd|Verdict", store),
        "failover": failovers(results["failover"]),
        "distance": table("Three members, 100 ms apart|Kontiki|etcd|Kontiki / etcd", distance),
        "memory": table("Measure|Kontiki|etcd|Kontiki / etcd", memory),
        "kubernetes": table("Measure|Kontiki|Kubernetes|Kontiki / Kubernetes", kubernetes),
    }


def failovers(results: Results) -> str:
    rows = []
    for fault, title in FAULTS.items():
        for server, shown in [("kontiki", "Kontiki"), ("etcd", "etcd")]:
            own = trials(results, fault, server)
            gaps = [median_of(own, "gap_us"), max(trial["gap_us"] for trial in own), median_of(own, "watch_gap_us")]
            failed = sum(trial["errors"] for trial in own)
            wrong = sum(trial["lost_writes"] + trial["lost_events"] + trial["doubled_events"] for trial in own)
            rows.append([title, shown, *(quantity(gap, "µs") for gap in gaps), f"{failed:,}", str(wrong)])

    return table("Fault|Server|Gap p50|Longest gap|Watch gap p50|Failed puts|Lost or duplicated", rows)


def trials(results: Results, fault: str, server: str) -> list[Results]:
    return [trial for trial in results["failovers"] if (trial["fault"], trial["server"]) == (fault, server)]


def median_of(trials: list[Results], key: str) -> float:
    return median(float(trial[key]) for trial in trials)


def find(results: Results, load: str, measure: str) -> Results:
    """One row of a comparison."""
    rows: list[Results] = [row for each in results["comparisons"] if each["load"] == load for row in each["rows"]]
    return next((row for row in rows if row["measure"] == measure), None) or sys.exit(f"no {measure} of {load!r}")


def cells(results: dict[str, Results], source: Source) -> list[str]:
    title, name, load, measure = source
    row = find(results[name], load, measure)

    ratio, low, high = (f"{row[key]:.2f}" for key in ["ratio", "low", "high"])
    interval = "" if low == high else f" ({low}\N{EN DASH}{high})"
    return [title, quantity(row["first"], row["unit"]), quantity(row["second"], row["unit"]), ratio + interval]


def verdict(results: dict[str, Results], source: Source) -> str:
    _, name, load, measure = source
    row = find(results[name], load, measure)
    return DOUBTS[row["doubt"]] if row.get("doubt") else VERDICTS[row["verdict"]]


def quantity(value: float, unit: str) -> str:
    """With three significant digits.

    >>> quantity(15432.1, "/s"), quantity(1234.0, "µs"), quantity(0.0456, "s")
    ('15,400/s', '1.23 ms', '0.0456 s')
    """
    if unit == "µs":
        value, unit = value / 1000, "ms"

    rounded = float(f"{value:.3g}")
    return f"{rounded:,g}{'' if unit.startswith('/') else ' '}{unit}".rstrip()


def table(head: str, rows: Iterable[list[str]]) -> str:
    titles = head.split("|")
    lines = [f"| {' | '.join(row)} |" for row in [titles, *rows]]
    return "\n".join([lines[0], "|---" * len(titles) + "|", *lines[1:]])
