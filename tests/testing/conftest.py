from tests.harness.servers import program  # noqa: F401
