from tests.harness.scenario import ended_scenarios  # noqa: F401
