"""Grants as `/v1/history/usage` lists them, in a period of 100 seconds."""

import json

T0 = 1_700_000_000_000
PERIOD = ("--since", str(T0), "--until", str(T0 + 100_000))


def use(token, granted_s, last_s, waited_ms, key="staging", team="web", ended=True, limit=1, weight=1):
    times = T0 + 1_000 * granted_s, T0 + 1_000 * last_s
    return [token, key, team, *times, ended, waited_ms, limit, False, weight]


def rows(run_cli, *options):
    code, out, err = run_cli("locks", "stats", *PERIOD, *options, "--json")
    assert code == 0, err
    return json.loads(out)["rows"]
