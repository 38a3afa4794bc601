"""``python -m tests.client.names DIRECTORY``, in a mount namespace: a client uses a DNS name."""

import contextlib
import subprocess
import sys
from pathlib import Path

from kvstore.client import Client
from kvstore.cluster.processes.launch import free_ports
from kvstore.testing import Cluster
from tests.client.balancer import Balancer
from tests.client.peers import WAIT_S, eventually, starting_at


def main(directory, stack):
    hosts, (port,) = directory / "hosts", free_ports(1)

    def publish(*numbers):
        names = [f"127.0.0.1{number} store.test\n" for number in numbers]
        hosts.write_text("".join(["127.0.0.1 localhost\n", *names]))

    publish(0)
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
    cluster = stack.enter_context(Cluster(3, directory / "cluster"))
    cluster.start()
    follower = cluster.followers()[0]
    first, second, third = (
        stack.enter_context(Balancer(endpoint, host=f"127.0.0.1{number}", port=port))
        for number, endpoint in enumerate(starting_at(cluster, follower))
    )
    client = stack.enter_context(Client(f"store.test:{port}", timeout_s=WAIT_S))
    events = client.events("k")

    def goes_on(value):
        client.value("k")
        client.put("k", value)
        assert events.poll(WAIT_S).value == value

    goes_on("start")
    publish(0, 1)
    with cluster.partitioned([follower]):  # the first address still accepts connections
        goes_on("cut off")
    eventually(lambda: not first.open)
    publish(2)
    second.frozen.update(cluster.endpoints)
    goes_on("moved")
    eventually(lambda: bool(third.open) and not second.open)


if __name__ == "__main__":
    with contextlib.ExitStack() as exits:
        main(Path(sys.argv[1]), exits)
