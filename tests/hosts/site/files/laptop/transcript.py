"""Compares a guide's output with the real one. Only what differs between two runs is masked, and `...` stands for any lines."""

import difflib
import re

OMITTED = "..."
TOKEN = r"\bq[12]/\S{20,}"
MASKS = {
    TOKEN: "TOKEN",
    r"(?<=, password )\S+": "PASSWORD",
    r"\d{4}-\d\d-\d\d[T ][\d:]{8}Z|(?<= )\d+:\d\d\b": "TIME",
    # A backup that took more than two seconds is named by its start and its end.
    "TIME to TIME": "TIME",
    r"\b[0-9a-f]{8,}\b|(?<=\[quorate )[0-9a-f]{6}": "ID",
    r"\b(revision|operation|incident|pid|has failed) \d+": r"\1 NUMBER",
    r"\b\d+(\.\d+)? ?(ms|s|min|m|h)( ?\d+ ?(s|min|m))?\b": "DURATION",
    "just now|under a minute ago": "DURATION ago",
    r"\b\d+(\.\d+)? ([KMG]iB|B|bytes)\b": "SIZE",
    r"(?<=\d)-dev\b": "",
    r":2\d{4}\b": ":DRAWN_PORT",
    # A deploy says this if the node has not reported an answer on the port yet.
    "should answer at": "answers at",
    # Either stack may take longer to copy, and either replica may be ahead.
    r"writes to (shop|wiki)": "writes to STACK",
    r"db/[12] on n[23]": "REPLICA",
    # The width of a column follows the masked values.
    r"\s+": " ",
}


def mask(text: str) -> list[str]:
    lines = text.rstrip().splitlines()
    for pattern, name in MASKS.items():
        lines = [re.sub(pattern, name, line) for line in lines]
    return [line.strip() for line in lines]


def align(shown: str, printed: str) -> re.Match[str] | None:
    """The match has one group for each shown line."""
    pattern = "".join(r"((?:.*\n)*?)" if line == OMITTED else f"({re.escape(line)}\n)" for line in mask(shown))
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in mask(printed)))


def agrees(shown: str, printed: str) -> bool:
    r"""
    >>> agrees("a\n...\nup after 3 s\n", "a\nb\nc\nup after 1m02s\n")
    True
    >>> [agrees("2 run on n1\n", other) for other in ("3 run on n1", "2 ran on n1", "2 run on n2", "2 run on n1\nb", "")]
    [False, False, False, False, False]
    >>> agrees("", "a") or agrees("...\na\n...\nb\n", "b\na\n")
    False
    """
    return align(shown, printed) is not None


def rewrite(shown: str, printed: str) -> str:
    r"""Returns the real output with the page's omissions. One beside a changed line is given up, because it might hide that line.

    >>> rewrite("a\n...\nd\ne\n", "a\nb\nc\nd\nf\n")
    'a\n...\nd\nf\n'
    >>> rewrite("...\nin 1 s\n...\n", "a\nin 2 s\n")
    '...\nin 2 s\n...\n'
    >>> rewrite("...\nc\n", "a\nb\n")
    'a\nb\n'
    """
    old = mask(shown)
    new = printed.rstrip().splitlines()
    lines = []
    if found := align(shown, printed):
        for group, line in enumerate(old, 1):
            lines.append(OMITTED if line == OMITTED else new[found.string.count("\n", 0, found.start(group))])
    else:
        for _, old_begin, old_end, begin, end in difflib.SequenceMatcher(None, old, mask(printed), autojunk=False).get_opcodes():
            lines += [OMITTED] if old[old_begin:old_end] == [OMITTED] else new[begin:end]
    return "".join(f"{line.rstrip()}\n" for line in lines)
