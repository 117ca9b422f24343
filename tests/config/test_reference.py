from tests.config.reference import PAGE, render


def test_configuration_reference_is_current():
    assert PAGE.read_text() == render(), "run `python -m tests.config.reference`"
