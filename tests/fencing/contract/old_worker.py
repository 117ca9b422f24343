"""Fences one transaction at a time with the release on PYTHONPATH. It answers each JSON line as a seller does."""

import json
import sys
from types import SimpleNamespace

import psycopg
import pymysql

import ticketing
from ticketing.fencing import StaleTokenError, advance_marks


def serve():
    connection = None
    for line in sys.stdin:
        command, value = SimpleNamespace(**json.loads(line)), None
        if command.do == "locate":
            value = ticketing.__file__
        elif command.do == "fence":
            driver = psycopg if command.database == "postgresql" else pymysql
            connection = connection or driver.connect(**command.address)
            try:
                advance_marks(connection, command)
                value = "current"
            except StaleTokenError:
                value = "stale"
        else:
            connection.commit() if command.do == "commit" else connection.rollback()
            connection.close()
            connection = None
        print(json.dumps({"event": "ok", "value": value}), flush=True)


if __name__ == "__main__":
    serve()
