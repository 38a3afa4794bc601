from tests.testing.simulation.fixtures import reports_stay_in_the_tests_folder  # noqa: F401
