"""Draws .env files and reads them with python-dotenv.

Usage: env_files.py SEED COUNT. Prints [text, whether Docker Compose has the same rules for it, variables] for each. The
variables are null if python-dotenv skips a line. A file has at most one disputed line, so that no other note excuses it.
"""

import io
import json
import os
import random
import sys

from dotenv import dotenv_values
from dotenv.parser import parse_stream

PLAIN = ["a", "1", "x y", "p#q", "=", "ü日", "https://h/?a=b&c", "{}", "`", "%", ";", "$5", r"\n", r"\t", r"\r", r"\q"]
REFERENCES = ["${BASE}", "${BASE:-other}", "${EMPTY}"]
AGREED = {
    "": PLAIN + REFERENCES + ["it's", 'a"b', r"\\"],
    '"': PLAIN + REFERENCES + ["'", r"\"", r"\\", r"\a\b\f\v", "\n", " # ", " "],
    "'": PLAIN + ['"', r"\'", "\n", " # ", " ", "$BASE"],
}
DISPUTED = REFERENCES + [
    *["$BASE", "$$", "$", "${", "}", "${UNSET}", "${UNSET:-d}", "${EMPTY:-d}", "${BASE-d}", "${BASE:?e}", "${X:-${BASE}}"],
    *[r"\$", r"\'", r"\\", r"\0101", "\\", "'", '"', r"'\''", "\t#", " #", "#", "\u00a0", "\n"],
]


def draw_line(name, is_disputed):
    quote = random.choice(list(AGREED))
    parts = random.choices(AGREED[quote], k=random.randrange(1, 4))
    if is_disputed:
        parts += random.choices(DISPUTED, k=random.randrange(1, 3))
        random.shuffle(parts)
    before = random.choice(["", "", "  ", "export ", "export\t", "\n", "# it's a comment\n"])
    equals = random.choice(["=", "=", " = ", "=\t"])
    return f"{before}{name}{equals}{quote}{''.join(parts)}{quote}{random.choice(['', '', ' ', ' # why'])}"


random.seed(int(sys.argv[1]))
os.environ.clear()
for case in range(int(sys.argv[2])):
    lines = ["BASE=/srv", "EMPTY="] + [draw_line(name, False) for name in random.sample(["A", "b_1", "c.d", "e-f"], 3)]
    lines.append(draw_line("LAST", case % 2 == 1) + random.choice(["", "\n"]))
    text = random.choice(["", "\ufeff"]) + "\n".join(lines)
    bindings = list(parse_stream(io.StringIO(text)))
    names = {"BASE", "EMPTY", "A", "b_1", "c.d", "e-f", "LAST", None}
    # The second half of a value that a line break has split is no variable either.
    is_whole = all(not it.error and (it.key in names or (it.key.isalnum() and it.value is not None)) for it in bindings)
    variables = dotenv_values(stream=io.StringIO(text)) if is_whole else None
    print(json.dumps([text.replace("\n", random.choice(["\n", "\r\n"])), case % 2 == 0, variables]))
