"""The fixed ports that ``--base-port`` gives to members.

Up to three members with the default base port use the client ports of etcd's own example: 2379,
22379 and 32379. All other clusters use base, base + 10, base + 20 and so on. (The example continues
with 42379, but Linux takes ports from there for outgoing connections, so a start would fail now and
then.) A member's peer port is its client port plus 1.
"""

from typing import Final

DEFAULT_BASE_PORT: Final = 2379
EXAMPLE_PORT_STEP: Final = 10_000
EXAMPLE_MAX_SIZE: Final = 3
PORT_STEP: Final = 10
MAX_PORT: Final = 65_535


def client_ports(size: int, base_port: int) -> list[int]:
    """Return the members' client ports. Raises ValueError if one would be above 65535."""
    if base_port == DEFAULT_BASE_PORT and size <= EXAMPLE_MAX_SIZE:
        return [base_port, *(base_port + EXAMPLE_PORT_STEP * i for i in range(2, size + 1))]
    ports = [base_port + PORT_STEP * i for i in range(size)]
    if ports[-1] + 1 > MAX_PORT:
        raise ValueError(
            f"--base-port {base_port}: {size} members need ports up to {ports[-1] + 1}, "
            f"above {MAX_PORT}"
        )
    return ports
