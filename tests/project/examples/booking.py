"""Run the seat-booking example, and read its database."""

import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager

from examples import seat_booking


@contextmanager
def service(database):
    command = [sys.executable, seat_booking.__file__, "--database", database, "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().split()[-1]
        finally:
            process.kill()


def recorded_sales(database):
    with closing(sqlite3.connect(database)) as db:
        return db.execute("SELECT seat, customer FROM sales ORDER BY seat").fetchall()
