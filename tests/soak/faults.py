"""One fault for each minute, in turn. Each ends by itself."""

import os
import time
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signals

from cluster import VETERAN_AGENT, VETERAN_SERVER, Cluster

# Long enough for a node to become NotReady, and for its replicas to move.
OUTAGE_S = 8


def kill_a_follower(cluster: Cluster) -> None:
    restart(cluster, ["server-2"], SIGKILL)


def pause_the_leader(cluster: Cluster) -> None:
    cluster.move_leader(VETERAN_SERVER)
    pause(cluster, VETERAN_SERVER)


def kill_an_agent(cluster: Cluster) -> None:
    restart(cluster, ["node-2"], SIGKILL)


def kill_the_leader(cluster: Cluster) -> None:
    cluster.move_leader("server-3")
    restart(cluster, ["server-3"], SIGKILL)


def pause_an_agent(cluster: Cluster) -> None:
    pause(cluster, VETERAN_AGENT)


def lose_the_quorum(cluster: Cluster) -> None:
    restart(cluster, ["server-2", "server-3"], SIGKILL)


def stop_the_leader(cluster: Cluster) -> None:
    cluster.move_leader("server-2")
    restart(cluster, ["server-2"], SIGTERM)


FAULTS = [
    kill_a_follower,
    pause_the_leader,
    kill_an_agent,
    kill_the_leader,
    pause_an_agent,
    lose_the_quorum,
    stop_the_leader,
]


def restart(cluster: Cluster, names: list[str], number: Signals) -> None:
    for name in names:
        cluster.stop(name, number)
    time.sleep(OUTAGE_S)
    for name in names:
        cluster.restart(name)


def pause(cluster: Cluster, name: str) -> None:
    os.kill(cluster.pid(name), SIGSTOP)
    try:
        time.sleep(OUTAGE_S)
    finally:
        os.kill(cluster.pid(name), SIGCONT)
