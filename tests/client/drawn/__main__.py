"""``python -m tests.client.drawn FIRST COUNT [SERVER]``: try further seeds, and count the outcomes.

``ETCDCTL_BIN`` selects the etcdctl to compare with.
"""

import sys
from collections import Counter

from kvstore.testing.launch.processes import PROGRAM
from tests.client.drawn.choices import draw
from tests.client.drawn.members import Members
from tests.client.drawn.trial import Trial


def main(first, count, *program):
    outcomes = Counter()
    with Members() as members:
        members.start(program or PROGRAM)
        for seed in range(int(first), int(first) + int(count)):
            try:
                outcomes[Trial(members, draw(seed)).judge()] += 1
            except AssertionError as error:
                outcomes["wrong"] += 1
                print(f"seed {seed}: {error}\n  {draw(seed)}", flush=True)
    print(dict(outcomes))
    return 1 if outcomes["wrong"] else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
