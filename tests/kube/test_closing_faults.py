"""The last faults on a controller come only once nothing is left that would repair them."""

import sys

import pytest

from tests.harness.chaos import ENVIRONMENT, chaos
from tests.harness.recordings import load
from tests.kube.control_plane import missing, without_controllers

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

BACKS_OFF = """
import contextlib, json, os, threading, time
from pathlib import Path
from kvstore.cluster.kubernetes.api import Api, ApiError
config = json.loads((path := Path(os.environ["KUBECONFIG"])).read_text())
port = int(config["clusters"][0]["cluster"]["server"].rpartition(":")[2])
api = Api(port, path.with_name("ca.crt"), config["users"][0]["user"]["token"])
maps = "/api/v1/namespaces/default/configmaps"
def follow():
    for _ in range(100):
        with contextlib.suppress(ApiError):
            list(api.watch(f"{maps}?watch=1"))
        time.sleep(3)
threading.Thread(target=follow, daemon=True).start()
for _ in range(1000):
    with contextlib.suppress(ApiError):
        api.request("POST", maps, {"metadata": {"generateName": "m-"}})
    time.sleep(0.1)
"""


def test_the_closing_faults_wait_for_a_controller_that_backs_off_before_it_lists(tmp_path):
    options = ("--kubernetes", "--size=1", "--seed=1", "--service", "--check=true", "--seconds=3")
    options += ("--faults=compact-watch,lose-answer,fail", "--fault-seconds=0.3")
    variables = ENVIRONMENT | without_controllers(tmp_path / "assets")
    code, output = chaos(
        tmp_path / "out", *options, "--", sys.executable, "-c", BACKS_OFF, env=variables
    )
    assert code == 0, output
    recording = load(tmp_path / "out/recording.jsonl")
    *earlier, lose_answer, fail = recording.faults
    assert (lose_answer.name, fail.name) == ("lose-answer", "fail")
    assert "compact-watch" in [fault.name for fault in earlier], output
    watches = [call for call in recording.processes[0].calls if call.method == "watch"]
    assert watches[1:] and watches[-1].start < lose_answer.start < watches[-1].end, output
