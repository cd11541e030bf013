"""Reads `quorate state -o json`, and writes the id of each service's newest backup into FOLDER/SERVICE.id."""

import json
import sys
from pathlib import Path

for row in json.load(sys.stdin)["items"]:
    if backups := (row.get("backups") or {}).get("backups"):
        Path(sys.argv[1], f"{row['service']}.id").write_text(backups[0]["id"])
