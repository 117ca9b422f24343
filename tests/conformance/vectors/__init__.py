"""Test vectors that every library reads in its own tests. ../README.md describes the formats."""

import json
from pathlib import Path

CLIENT_TOML = json.loads(Path(__file__).with_name("client_toml.json").read_text())
HTTP_STATUS = json.loads(Path(__file__).with_name("http_status.json").read_text())
KEYS = json.loads(Path(__file__).with_name("keys.json").read_text(encoding="utf-8"))
MARKS = json.loads(Path(__file__).with_name("marks.json").read_text())
