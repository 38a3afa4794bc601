from tests.harness.story import ended_stories  # noqa: F401
