"""Go-style flags, and the order in which the arguments of a command are parsed."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvraft.lib.cli.flags import (
    BOOL,
    DURATION,
    INT,
    LIST,
    STRING,
    Flag,
    parse,
    parse_duration,
    parse_int,
    rearrange,
)

FLAGS = (
    Flag(("ttl",), INT, "", "0"),
    Flag(("swap-with-value",), STRING, ""),
    Flag(("output", "o"), STRING, "", "simple"),
    Flag(("in-order",), BOOL, ""),
    Flag(("roles",), LIST, ""),
    Flag(("timeout",), DURATION, "", "1s"),
    Flag(("help", "h"), BOOL, ""),
)


def after_command(*words):
    return parse(FLAGS, rearrange(words))


@pytest.mark.parametrize(
    ("words", "ttl", "swap", "arguments"),
    [
        ("k v --ttl 5 --swap-with-value x", 5, "x", "k v"),
        ("--ttl 5 k v", 5, "", "k v"),
        ("k --ttl 5 v", 5, "", "v k"),
        ("--swap-with-value x k v --ttl 5", 0, "x", "k v --ttl 5"),
        ("-- k -v", 0, "", "k -v"),
        ("k -- -v", 0, "", "k -- -v"),
        ("--ttl 5 -- k -v", 5, "", "k -v"),
        ("k --ttl 5 -- -v", 5, "", "k -- -v"),
        ("-ttl=5 k - v", 5, "", "k - v"),
        ("- v --ttl 5", 5, "", "- v"),
        ("--ttl 5 --ttl 7 k", 7, "", "k"),
        ("--swap-with-value= k", 0, "", "k"),
        ("--swap-with-value a=b k", 0, "a=b", "k"),
        ("--swap-with-value=a=b k", 0, "a=b", "k"),
        ("--swap-with-value --ttl k", 0, "--ttl", "k"),
        ("k v", 0, "", "k v"),
        ("", 0, "", ""),
    ],
)
def test_flags_are_separated_from_positional_arguments(words, ttl, swap, arguments):
    parsed = after_command(*words.split())
    assert parsed.error is None
    assert parsed.flags.number("ttl") == ttl
    assert parsed.flags.text("swap-with-value") == swap
    assert parsed.arguments == arguments.split()


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("k -v", "flag provided but not defined: -v"),
        ("k --ttl", "invalid value for flag -ttl"),  # the key becomes the value
        ("--ttl", "flag needs an argument: -ttl"),
        ("--ttl soon", "invalid value for flag -ttl"),
        ("--ttl=", "invalid value for flag -ttl"),
        ("--in-order=maybe", "invalid value for flag -in-order"),
        ("--timeout 5", "invalid value for flag -timeout"),
    ],
)
def test_malformed_flag_is_reported(words, error):
    assert after_command(*words.split()).error == error


def test_list_flag_accumulates_values_without_splitting_commas():
    parsed = after_command("--roles", "a,b", "-roles=c", "u")
    assert parsed.flags.items("roles") == ("a,b", "c")
    assert after_command("u").flags.items("roles") == ()


def test_using_two_names_of_one_flag_is_reported():
    parsed = parse(FLAGS, ["-o", "json", "--output", "simple"])
    assert parsed.two_forms == "Cannot use two forms of the same flag: o output"
    assert parse(FLAGS, ["-o", "json", "-o", "simple"]).two_forms is None
    # Flags before a syntax error are checked; the invalid flag itself is not.
    assert parse(FLAGS, ["-o=json", "--output=x", "--bogus"]).two_forms is not None
    assert parse(FLAGS, ["--help", "-h=x"]).two_forms is None


def test_omitted_flags_have_their_defaults():
    flags = parse(FLAGS, []).flags
    assert flags.text("output") == "simple"
    assert flags.seconds("timeout") == 1.0
    assert not flags.boolean("help")


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("10", 10),
        ("0x1f", 31),
        ("0X1F", 31),
        ("017", 15),
        ("-5", -5),
        ("+5", 5),
        ("0", 0),
        ("-0", 0),
        ("00", 0),
        ("-0x10", -16),
        ("9223372036854775807", (1 << 63) - 1),
        ("-9223372036854775808", -(1 << 63)),
    ],
)
def test_valid_integer_is_parsed(text, value):
    assert parse_int(text) == value


@pytest.mark.parametrize(
    "text",
    [
        "",
        "-",
        "soon",
        "1.5",
        "08",
        "0x",
        "1 ",
        " 1",
        "0xg",
        "9223372036854775808",
        "--5",
        "٣",
        "1\n",
    ],
)
def test_invalid_integer_is_rejected(text):
    with pytest.raises(ValueError, match="not an integer"):
        parse_int(text)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("300ms", 0.3),
        ("1.5s", 1.5),
        ("1m5s", 65.0),
        ("2h", 7200.0),
        ("1d", 86400.0),
        ("0", 0.0),
        ("-0", 0.0),
        ("+0", 0.0),
        (".5s", 0.5),
        ("1.s", 1.0),
        ("-1s", -1.0),
        ("1us", 1e-6),
        ("1µs", 1e-6),
        ("1μs", 1e-6),
        ("100ns", 1e-7),
        ("1h0.5m", 3630.0),
    ],
)
def test_duration_is_parsed_into_seconds(text, seconds):
    assert parse_duration(text) == pytest.approx(seconds)


@pytest.mark.parametrize(
    "text",
    ["", "5", "s", ".s", "1", "1.5", "1 s", "1w", "00", "--0", "1s ", "s1", "9999999h", "1s\n"],
)
def test_invalid_duration_is_rejected(text):
    with pytest.raises(ValueError, match="not a duration"):
        parse_duration(text)


WORDS = st.lists(
    st.sampled_from(["k", "v", "-", "--", "-x", "--ttl", "5", "--ttl=5", ""]), max_size=8
)


@given(WORDS)
@example(["k", "-x", "v", "--", "-x", "--"])
def test_rearrange_moves_flags_first_and_keeps_their_order(words):
    """Flags come first, then earlier arguments, then `--` and the rest, each in input order."""
    flag_seen = False
    end_seen = False
    kinds = []
    for word in words:
        end_seen = end_seen or word == "--"
        flag_seen = flag_seen or (not end_seen and word.startswith("-") and word != "-")
        kinds.append(2 if end_seen else 0 if flag_seen else 1)
    expected = [
        word for _, word in sorted(zip(kinds, words, strict=True), key=lambda pair: pair[0])
    ]
    assert rearrange(words) == (expected if 0 in kinds else words)


VALUES = st.text(st.characters(exclude_categories=["Cs"]), max_size=5)
SETTINGS = st.lists(
    st.one_of(
        st.tuples(st.just("ttl"), st.integers(-9, 99).map(str)),
        st.tuples(st.just("swap-with-value"), VALUES),
        st.tuples(st.just("output"), VALUES),
        st.tuples(st.just("in-order"), st.sampled_from(["true", "false"])),
        st.tuples(st.just("roles"), VALUES),
    ),
    max_size=6,
)
SPELLINGS = st.randoms(use_true_random=False)
ARGUMENTS = st.lists(
    VALUES.filter(lambda word: not word.startswith("-") or word == "-"), max_size=3
)


@pytest.mark.ci
@given(SETTINGS, ARGUMENTS, SPELLINGS, st.booleans())
def test_all_flag_spellings_parse_to_the_same_values(settings, arguments, rng, flags_last):
    """Flags mean the same before and after the arguments, in any spelling."""
    words = []
    for name, value in settings:
        dash = rng.choice(["-", "--"])
        if name == "in-order" or rng.random() < 0.5:
            words.append(f"{dash}{name}={value}")
        else:
            words += [dash + name, value]
    line = [*arguments, *words] if flags_last else [*words, *arguments]
    parsed = after_command(*line) if "--" not in line else parse(FLAGS, [*words, *arguments])
    assert parsed.error is None
    assert parsed.arguments == arguments
    last = dict(settings)
    assert parsed.flags.number("ttl") == int(last.get("ttl", "0"))
    assert parsed.flags.text("swap-with-value") == last.get("swap-with-value", "")
    assert parsed.flags.text("output") == last.get("output", "simple")
    assert parsed.flags.boolean("in-order") == (last.get("in-order") == "true")
    assert parsed.flags.items("roles") == tuple(v for name, v in settings if name == "roles")


@pytest.mark.ci
@given(st.lists(st.text(max_size=6), max_size=6))
def test_arbitrary_arguments_do_not_crash_the_parser(words):
    parsed = after_command(*words)
    assert len(parsed.arguments) <= len(words)
