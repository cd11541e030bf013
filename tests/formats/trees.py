"""Draws trees, packs each with GNU tar or bsdtar, and unpacks it into `expected` with the same program.

Usage: trees.py SEED COUNT. Prints [archive, command, the cause for which it must be refused] for each.
"""

import json
import os
import random
import subprocess
import sys
from pathlib import Path

PACKERS = [
    *(f"tar --format={name}" for name in ["v7", "ustar", "gnu", "posix", "oldgnu --sparse", "gnu --sparse"]),
    *(f"tar --format=posix --sparse-version={version}" for version in ["0.0", "0.1", "1.0"]),
    *(f"bsdtar --format={name}" for name in ["v7", "ustar", "gnutar", "pax", "paxr", "zip"]),
]
COMPRESSIONS = [("tar", ""), ("tar.gz", "-z"), ("txz", "-J"), ("tar.zst", "--zstd")]


def write_file(path):
    with open(path, "wb") as file:
        file.write(random.randbytes(random.choice([0, 1, 511, 512, 513, 2000])))
        if random.random() < 0.1:
            for _ in range(random.randrange(7)):
                file.seek(9000, os.SEEK_CUR)
                file.write(b"between holes")
            file.truncate(file.tell() + random.choice([0, 20000]))
    path.chmod(random.choice([0o644, 0o755, 0o600, 0o444, 0o777, 0o4755]))


def draw_tree(top, has_long_names):
    names = ["a", ".b", "c d", "-e", "ü日", "f\ng"] + (["x" * 99, "y" * 120 + "\nz"] if has_long_names else [])
    folders, files, links = [top], [top / "first"], []
    top.mkdir(parents=True)
    write_file(files[0])
    for number in range(random.randrange(2, 12)):
        path = random.choice(folders) / f"{random.choice(names)}{number}"
        kind = random.choice(["file", "file", "folder", "folder", "symlink", "hard link"])
        if kind == "folder":
            path.mkdir()
            folders.append(path)
        elif kind == "file":
            write_file(path)
            files.append(path)
        elif kind == "hard link":
            os.link(random.choice(files), path)
            links.append(path)
        else:
            via, target = random.choice(folders), random.choice(files + folders + [top / "missing"])
            os.symlink(f"{os.path.relpath(via, path.parent)}/{os.path.relpath(target, via)}", path)
            links.append(path)
    for folder in folders[1:]:
        folder.chmod(random.choice([0o755, 0o700, 0o555 if os.getuid() == 0 else 0o750, 0o775]))
    return [f"./{path.relative_to(top)}" for path in files + links]


def run(words, folder):
    done = subprocess.run(words, cwd=folder, capture_output=True, env={**os.environ, "LC_ALL": "C.UTF-8"})
    assert done.returncode == 0, (words, done.stderr)
    return done.stdout


def draw_case(folder, packer):
    tree = folder / "tree"
    leaves = draw_tree(tree, has_long_names=not packer.endswith(("v7", "ustar")))
    ending, flag = ("zip", "") if packer.endswith("zip") else random.choice(COMPRESSIONS)
    archive = folder / f"archive.{ending}"
    cause = random.choice([None] * 27 + ["outside", "cut short", "cut short"])
    if cause == "outside":
        os.symlink(random.choice(["/etc/hosts", "../x"]), tree / "out")
        leaves.append("./out")
    # Without their folders, or with a file twice. bsdtar cannot unpack a hard link that it has listed twice.
    twice = [".", "./first"] if packer.startswith("tar") or (tree / "first").stat().st_nlink == 1 else ["."]
    members = random.choice([["."], leaves, twice])
    # bsdtar pads what it writes to standard output.
    destination = random.choice([str(archive), "-"]) if ending != "tar.zst" else str(archive)
    command = [*packer.split(), *flag.split(), "-cf", destination, *members]
    output = run(command, tree)
    if output:
        archive.write_bytes(output)
    if ending == "tar" and random.random() < 0.5:
        (tree / "first").unlink()
        (tree / "first").write_text("appended")
        run([command[0], "-rf", archive, "./first"], tree)
    if cause == "cut short":
        content = archive.read_bytes().rstrip(b"\0")
        archive.write_bytes(content[: len(content) // 512 * 512 if ending == "tar" else len(content) * 2 // 3])
    elif not cause:
        (folder / "expected").mkdir()
        run([command[0], "--no-same-permissions", "--no-same-owner", "-xf", archive], folder / "expected")
    return [str(archive), f"case {folder.name}: {packer} {flag} to {destination}", cause]


random.seed(int(sys.argv[1]))
os.umask(0o022)
for case in range(int(sys.argv[2])):
    print(json.dumps(draw_case(Path.cwd() / str(case), PACKERS[case % len(PACKERS)])))
