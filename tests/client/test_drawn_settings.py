"""A setting that works for etcdctl works for ``kvstore`` and `Client`, or the error says why not.

``python -m tests.client.drawn`` tries further seeds.
"""

import pytest

from kvstore.cluster.processes.launch import PROGRAM
from tests.client.drawn.choices import draw, each_alone
from tests.client.drawn.members import Members
from tests.client.drawn.trial import Trial

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def members():
    with Members() as members:
        members.start(PROGRAM)
        yield members


@pytest.mark.parametrize(
    "unusual",
    [
        {},
        {"trusted through": "SSL_CERT_FILE"},
        {"trusted through": "SSL_CERT_DIR"},
        {"trusted": "the old root too"},
        {"trusted": "the issuer", "server's certificate": "from an intermediate"},
        {"user": "system:app"},
    ],
    ids=str,
)
def test_common_settings_work(members, unusual):
    assert Trial(members, unusual).judge() == "both work"


def test_a_user_flag_that_overrides_the_password_variable_is_named(members):
    unusual = {"user": "system:app", "trusted through": "SSL_CERT_FILE", "given as": "both in turn"}
    assert "ETCDCTL_PASSWORD is ignored" in Trial(members, unusual).get()


def test_each_setting_alone_works_or_is_named(members, subtests):
    for unusual in each_alone():
        with subtests.test(str(unusual)):
            Trial(members, unusual).judge()


@pytest.mark.parametrize("seed", range(30))
def test_drawn_settings_work_or_are_named(members, seed):
    Trial(members, draw(seed)).judge()
