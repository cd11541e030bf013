"""What the site's owner deploys. Each application takes writes at https://NAME.example.

web     the tutorial's two replicas, whose data are in PostgreSQL
shop    the tutorial's Compose stack with a standby copy, backups and its own database, and a worker that shares its volume
notes   a process with a standby copy and the default `max_loss`, so it waits for its host

Two more have no visitors, and get their writes from the owner: Redis, and `album`, a Compose project with a folder ./data.
No file names a repository, because the cluster has one.
"""

import json
from dataclasses import dataclass, field

from hosts import SHARED, SHARED_ON_HOST

APPLICATIONS = ("web", "shop", "notes")
BACKUPS = f"{SHARED_ON_HOST}/backups"
MAX_LOSS_SECONDS = 300
FOLDER = SHARED / "year"
START_NOTES = f'test ! -e {SHARED_ON_HOST}/notes-crash; exec sh ledger.sh notes "$QUORATE_STATE_DIR" "$HOST:$PORT"'
ALBUM = "/srv/album"
ALBUM_HOST = 1
ALBUM_FILE = {
    "name": "album",
    "services": {
        "app": {
            "image": "album:0",
            "init": True,
            "restart": "always",
            "command": "sleep 366d",
            "volumes": ["./data:/data", "thumbnails:/thumbnails"],
        }
    },
    "volumes": {"thumbnails": {}},
}


@dataclass
class Project:
    releases: dict = field(default_factory=lambda: dict.fromkeys(APPLICATIONS, 0))
    web_replicas: int = 2
    worker: str = "worker"
    volume: str = "orders"
    is_shop_slow: bool = False
    is_shop_crashing: bool = False
    token: str = "token-0"
    # The last release does not know the key.
    has_database: bool = True
    # The SQL of a step, before which the release takes a backup.
    migration: str | None = None

    def describe_web(self):
        return {
            "name": "web",
            "replicas": self.web_replicas,
            "after": ["db"],
            "labels": {"host": "web.example"},
            "spec": {
                "command": ["/usr/bin/python3", "app.py"],
                "user": "www-data",
                "port": 8080,
                "environment": {"RELEASE": str(self.releases["web"])},
            },
            "health": {"tcp": {}},
            "configs": ["db-password", {"name": "app.py", "text": (FOLDER / "app.py").read_text()}],
        }

    def describe_shop(self):
        common = {"image": f"shop:{self.releases['shop']}", "init": True, "restart": "always"}
        mount = f"{self.volume}:/orders"
        web = {"command": "sh /ledger.sh shop /orders 80", "expose": [80], "volumes": [mount, "./ledger.sh:/ledger.sh:ro"]}
        web["environment"] = {"TOKEN": "${TOKEN}"} | ({"DELAY": "1"} if self.is_shop_slow else {})
        if self.is_shop_crashing:
            web["command"] = "sh -c 'exit 1'"
        keys = {"database": "db"} if self.has_database else {}
        steps = {}
        if self.migration:
            keys["before_release"] = "backup"
            command = ["sh", "-c", 'psql "$$DATABASE_URL" -c "$$0"', self.migration]
            steps["migrate"] = {"image": common["image"], "restart": "no", "command": command}
            web["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        return {
            "name": "shop",
            "services": {
                **steps,
                "web": {**common, **web, "x-quorate": {"host": "shop.example"}},
                self.worker: {**common, "command": "sleep 365d", "volumes": [mount]},
            },
            "volumes": {self.volume: {} if self.volume == "orders" else {"x-quorate": {"was": "orders"}}},
            "x-quorate": {"copies": 1, "max_loss": f"{MAX_LOSS_SECONDS}s", **keys},
        }

    def describe_notes(self):
        return {
            "name": "notes",
            "labels": {"host": "notes.example"},
            "state": {"dir": "data", "copies": 1, "every": "10s"},
            "spec": {
                "command": ["sh", "-ec", START_NOTES],
                "user": "www-data",
                "port": "auto",
                "environment": {"RELEASE": str(self.releases["notes"])},
            },
            "health": {"tcp": {}},
            "configs": [{"name": "ledger.sh", "text": (FOLDER / "ledger.sh").read_text()}],
        }

    def save(self, application):
        """Writes the application's file, and returns its path from the shared folder."""
        describe = {"web": self.describe_web, "shop": self.describe_shop, "notes": self.describe_notes}[application]
        path = FOLDER / f"{application}.yaml"
        path.write_text(json.dumps(describe(), indent=2))
        (FOLDER / ".env").write_text(f"TOKEN={self.token}\n")
        return path.relative_to(SHARED)
