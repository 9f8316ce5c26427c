"""A log that tests can search."""

import json
from pathlib import Path

from trioetcd.config import LogConfig
from trioetcd.log import make_logger, open_sink


class Log:
    def __init__(self, folder: Path) -> None:
        self._path = folder / "log"
        self.logger = make_logger(LogConfig(format="json"), sink=open_sink([str(self._path)]))

    def lines(self, text: str) -> list[dict]:
        return [json.loads(line) for line in self._path.read_text().splitlines() if text in line]
