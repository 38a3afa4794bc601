"""Durations and sizes in our own options."""

from argparse import ArgumentTypeError

import pytest

from kvstore.text.quantities import minutes, seconds, seconds_or_zero, size, whole_seconds


@pytest.mark.parametrize("text", ["90s", "1.5m", "1m30s", "90000ms", "0.025h"])
def test_a_duration_with_a_unit_means_the_same_in_every_option(text):
    assert seconds(text) == seconds_or_zero(text) == whole_seconds(text) == 60 * minutes(text) == 90


@pytest.mark.parametrize("text", ["30", "0.5", "1e3", "1_000", "010"])
def test_a_bare_number_has_the_unit_of_the_option(text):
    assert seconds(text) == seconds_or_zero(text) == minutes(text) == float(text)


@pytest.mark.parametrize("parse", [seconds, seconds_or_zero, whole_seconds, minutes])
@pytest.mark.parametrize("text", ["", "s", "5min", "1m30", "-1", "-1s", "nan", "inf", "1e999"])
def test_a_bad_duration_is_refused_with_examples(parse, text):
    with pytest.raises(ArgumentTypeError, match="is not a duration such as 30, 500ms"):
        parse(text)


def test_zero_and_fractions_are_refused_only_where_they_mean_nothing():
    assert seconds_or_zero("0") == seconds_or_zero("0s") == 0
    for parse in (seconds, whole_seconds, minutes):
        with pytest.raises(ArgumentTypeError, match="0s is not greater than 0"):
            parse("0s")
    with pytest.raises(ArgumentTypeError, match="not a whole number of seconds"):
        whole_seconds("1500ms")


def test_a_size_has_a_decimal_unit_a_binary_unit_or_none():
    sizes = {"4096": 4096, "7B": 7, "8GB": 8 * 10**9, "1.5 MiB": 3 << 19, "2Gi": 2 << 30}
    assert {text: size(text) for text in sizes} == sizes


@pytest.mark.parametrize("text", ["", "GB", "-1", "8XB", "1iB"])
def test_a_bad_size_is_refused_with_examples(text):
    with pytest.raises(ArgumentTypeError, match="is not a size such as"):
        size(text)
