import pytest

from ticketing.common.inputs.values import parse_duration, parse_node_name, parse_token, token_spellings


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30", 30),
        ("1e1", 10),
        (".5", 0.5),
        ("0s", 0),
        ("500ms", 0.5),
        (" 30S\n", 30),
        ("2m", 120),
        ("2 min", 120),
        ("1.1h", 3960),
        ("1m30s", 90),
        ("1d", 86400),
    ],
)
def test_durations(text, seconds):
    assert parse_duration(text) == seconds


@pytest.mark.parametrize(
    "text", ["", "s", "-1", "-1s", "nan", "inf", "1,5s", "1m30", "3 weeks", "1:30", "1.2.3s"]
)
def test_invalid_durations(text):
    with pytest.raises(ValueError):
        parse_duration(text)


@pytest.mark.parametrize("text", ["a b ", "\ufeffa b", "a b\r\n", "\ufeff a b\u00a0\u200b\n"])
def test_padded_token_is_trimmed_and_its_exact_spelling_stays_valid(text):
    assert parse_token(text) == "a b"
    assert token_spellings(text) == ("a b", text)


@pytest.mark.parametrize("text", [" ", "\ufeff"])
def test_blank_token_never_becomes_the_empty_token(text):
    assert token_spellings(text) == (text,)


@pytest.mark.parametrize("text", ["2", "02", " 2 ", "node-2", "Node-2", "node-2/"])
def test_node_names(text):
    assert parse_node_name(text) == "node-2"
