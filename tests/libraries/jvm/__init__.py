import pytest

pytest.register_assert_rewrite("tests.libraries.jvm.fenced_transaction")
