"""An empty ETCDCTL_ENDPOINTS does not send a command to the default endpoint."""

import pytest

from kvstore.cli.connection import settings_of
from kvstore.cli.flag_parser import FlagParser
from kvstore.cli.global_flags import add_flags
from kvstore.client import InvalidSetting


def test_the_empty_variable_is_refused_unless_the_flag_names_the_endpoints():
    parser = FlagParser()
    add_flags(parser, {"ETCDCTL_ENDPOINTS": ""})
    with pytest.raises(InvalidSetting, match="ETCDCTL_ENDPOINTS is empty"):
        settings_of(parser.read([]))
    assert settings_of(parser.read(["--endpoints=127.0.0.1:2379"])).endpoints == "127.0.0.1:2379"
