#!/usr/bin/python3
"""Plays demo.tape with the quorate on the PATH, and writes the README's animation: packaging/animation.py

It needs the Debian packages tmux, python3-pyte, python3-pil and fonts-dejavu-core. VHS can play the same tape, but
takes a browser and films the waits in full. Here a pause is one frame, and a wait runs five times as fast.
The tape lets the demo run for two minutes before the first frame, so that the graphs have points.
"""

import functools
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

import pyte
from PIL import Image, ImageChops, ImageDraw, ImageFont

ROOT = Path(__file__).resolve().parent.parent
COLUMNS, ROWS = 110, 32
WIDTH, HEIGHT = 8, 16
FOREGROUND, BACKGROUND = "#d8dee9", "#14171c"
WAIT_STEP = 2.5
SPEED = 5
COLOURS = 255


def read_colour(name: str, default: str) -> str:
    return f"#{name}" if re.fullmatch("[0-9a-f]{6}", name) else default if name == "default" else name.removeprefix("bright")


@functools.cache
def draw_cell(cell: pyte.screens.Char) -> Image.Image:
    ink, paper = read_colour(cell.fg, FOREGROUND), read_colour(cell.bg, BACKGROUND)
    if cell.reverse:
        ink, paper = paper, ink
    # The font with a fixed width lacks the Braille patterns of the graphs.
    face = "DejaVuSans" if "\u2800" <= cell.data <= "\u28ff" else "DejaVuSansMono-Bold" if cell.bold else "DejaVuSansMono"
    image = Image.new("RGB", (WIDTH, HEIGHT), paper)
    ImageDraw.Draw(image).text((0, 0), cell.data, ink, ImageFont.truetype(f"{face}.ttf", 13))
    return image


def draw_screen(captured: str) -> Image.Image:
    screen = pyte.Screen(COLUMNS, ROWS)
    pyte.Stream(screen).feed("\r\n".join(captured.split("\n")[:ROWS]))
    image = Image.new("RGB", (COLUMNS * WIDTH, ROWS * HEIGHT))
    for row in range(ROWS):
        for column in range(COLUMNS):
            image.paste(draw_cell(screen.buffer[row][column]), (column * WIDTH, row * HEIGHT))
    return image


def keep_difference(earlier: Image.Image, later: Image.Image) -> Image.Image:
    """Gives unchanged pixels the transparent colour, which follows the others in the palette."""
    indexes = (Image.frombytes("L", frame.size, frame.tobytes()) for frame in (earlier, later))
    frame = later.copy()
    frame.paste(COLOURS, mask=ImageChops.difference(*indexes).point(lambda value: 0 if value else 255))
    return frame


def play(tape: str, tmux: Callable[..., str]) -> Iterator[tuple[str, float]]:
    """Yields each screen that is shown, with its time in seconds."""
    is_shown = True
    for line in tape.splitlines():
        word, _, rest = line.partition(" ")
        if word in ("Hide", "Show"):
            is_shown = word == "Show"
        elif word == "Enter":
            tmux("send-keys", "Enter")
        elif word == "Type":
            tmux("send-keys", "-l", rest.strip('"'))
        elif word == "Sleep":
            seconds = float(rest.removesuffix("s"))
            time.sleep(seconds)
            if is_shown:
                yield tmux("capture-pane", "-peN"), seconds
        elif wait := re.fullmatch(r"Wait\+Screen@(\d+)s /(.*)/", line):
            began = filmed = time.monotonic()
            while not re.search(wait[2], screen := tmux("capture-pane", "-p")):
                if time.monotonic() > began + int(wait[1]):
                    sys.exit(f"the screen never showed {wait[2]!r}:\n{screen}")
                if is_shown and time.monotonic() > filmed + WAIT_STEP:
                    filmed = time.monotonic()
                    yield tmux("capture-pane", "-peN"), WAIT_STEP / SPEED
                time.sleep(0.2)
        elif word not in ("", "#", "Output", "Require", "Set"):
            sys.exit(f"the tape has a line that is not understood: {line}")


def main() -> None:
    tape = (ROOT / "demo.tape").read_text()
    with tempfile.TemporaryDirectory() as home:
        variables = {"PATH": os.environ["PATH"], "HOME": home, "LANG": "C.UTF-8", "TZ": "UTC", "COLORTERM": "truecolor"}

        def tmux(*words: str) -> str:
            return subprocess.check_output(["tmux", "-S", f"{home}/tmux", *words], env=variables, cwd=home, text=True)

        tmux("new-session", "-d", "-x", str(COLUMNS), "-y", str(ROWS), "sh")
        try:
            shots = list(play(tape, tmux))
        finally:
            tmux("kill-server")
    frames = [draw_screen(screen) for screen, _ in shots]
    # With one palette for all frames, only their differences are stored.
    strip = Image.new("RGB", (frames[0].width, frames[0].height * len(frames)))
    for number, frame in enumerate(frames):
        strip.paste(frame, (0, number * frame.height))
    palette = strip.quantize(COLOURS, Image.Quantize.FASTOCTREE)
    frames = [frame.quantize(palette=palette, dither=Image.Dither.NONE) for frame in frames]
    others = [keep_difference(*pair) for pair in pairwise(frames)]
    times = [int(seconds * 1_000) for _, seconds in shots]
    output = ROOT / re.findall(r"^Output (.*)", tape, re.MULTILINE)[0]
    # Pillow's own optimization renumbers the colours, and loses the transparent one.
    layers = {"transparency": COLOURS, "disposal": 1, "optimize": False}
    frames[0].save(output, save_all=True, append_images=others, duration=times, loop=0, **layers)
    print(f"{output}: {sum(seconds for _, seconds in shots):.0f} s, {output.stat().st_size // 1_024} KiB")


if __name__ == "__main__":
    main()
