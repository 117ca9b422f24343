"""Which exceptions make the block close a PyMySQL connection. These tests need no server."""

from unittest.mock import Mock

import pymysql
import pytest

from ticketing.fencing.adapters.drivers import stop_query


@pytest.mark.parametrize(("kind", "stays_open"), [(KeyboardInterrupt, False), (pymysql.IntegrityError, True)])
def test_ctrl_c_in_a_query_closes_the_connection_but_a_database_error_does_not(kind, stays_open):
    """Python's own handler of Ctrl-C leaves no frame in the traceback, unlike an application's."""
    connection = pymysql.connect(defer_connect=True, ssl_disabled=True)
    connection._sock, connection._execute_command = Mock(), Mock()
    connection._read_query_result = Mock(side_effect=kind)
    try:
        connection.query("SELECT 1")
    except kind:
        stop_query(connection, None)
    assert connection.open is stays_open
