import pytest

pytest.register_assert_rewrite("tests.jvm.fenced_transaction")
