"""What an error tells a handler and a programmer."""

import copy
import json
import pickle

import pytest
lazy from celery import Celery

import ticketing
import ticketing.fencing
from tests.conformance.vectors import HTTP_STATUS
from ticketing import InvalidInputError, QueueFull, TicketBroker, TicketError, TicketErrorKind, Unavailable
from ticketing.common.advice import cmd, prose_of


@pytest.mark.parametrize(
    "case", HTTP_STATUS["cases"], ids=lambda case: f"{case['kind']}-{case['unavailable']}"
)
def test_error_has_the_shared_http_status(case):
    error = TicketError(case["kind"], "failed", unavailable=case["unavailable"])
    assert error.http_status == pickle.loads(pickle.dumps(error)).http_status == case["status"]


def test_the_shared_table_covers_every_kind():
    assert {case["kind"] for case in HTTP_STATUS["cases"]} == set(TicketErrorKind)


def test_timeouts_differ_by_their_state():
    errors = (QueueFull("full"), QueueFull("full", unavailable=True), Unavailable("no leader"))
    assert [error.http_status for error in errors] == [423, 503, 503]


def test_bad_argument_is_a_value_error():
    with (
        TicketBroker(["127.0.0.1:1"]) as broker,
        pytest.raises(ValueError, match="wait: -1 is negative") as caught,
    ):
        broker.lock("key", wait=-1)
    twin = pickle.loads(pickle.dumps(caught.value))
    assert (type(twin), twin.field, str(twin)) == (InvalidInputError, "wait", str(caught.value))


def test_error_for_a_long_lease_gives_a_call_that_works(threaded):
    with TicketBroker([threaded.address]) as broker:
        for refused in (lambda: broker.lock("key", lease=600), lambda: broker.acquire_sync("key", 1, 600, 0)):
            with pytest.raises(InvalidInputError, match=r"`lock\(key, lease=30, auto_extend=600\)`"):
                refused()
        with broker.lock("key", lease=30, auto_extend=600) as ticket:
            with pytest.raises(InvalidInputError, match="extend it again"):
                ticket.extend_sync(600)
            with pytest.raises(InvalidInputError, match=r"1 to 250 s$"):
                ticket.extend_sync(0)


def test_error_for_an_unusable_ca_names_the_file_that_chose_it(tmp_path, monkeypatch):
    monkeypatch.delenv("TICKETING_TLS", raising=False)
    config, ca = tmp_path / "client.toml", tmp_path / "ca.pem"
    config.write_text('addrs = ["127.0.0.1:1"]\ntls = "ca.pem"\n')
    ca.write_text("no certificate")
    for options, named in (({}, True), ({"tls": ca}, False)):
        with pytest.raises(TicketError, match="not a usable CA file") as caught:
            TicketBroker.from_config(config, **options)
        assert (caught.value.kind, str(config) in str(caught.value)) == ("io", named)


def error_classes():
    """The exported errors, and the library's private subclasses of them, which programs also catch."""
    exported = [getattr(module, name) for module in (ticketing, ticketing.fencing) for name in module.__all__]
    found = [each for each in exported if isinstance(each, type) and issubclass(each, BaseException)]
    for each in found:
        found.extend(sub for sub in each.__subclasses__() if sub.__module__.startswith("ticketing."))
    return sorted({each for each in found if each.__name__ != "_FixedKindError"}, key=str)


def example_of(kind, unavailable=True):
    advice = "run " + cmd.STATUS
    if issubclass(kind, ticketing.fencing.StaleTokenError):
        return kind("key", 1, 2)
    if issubclass(kind, InvalidInputError):
        return kind("too long", "lease", 600, "1 to 250")
    if not issubclass(kind, TicketError):
        return kind("failed")
    error = kind("io", advice, unavailable=unavailable)
    assert prose_of(error) is advice
    if isinstance(error, ticketing.LockTimeout):
        error.state = ticketing.KeyState("key", (), 0, 1, "other", 7)
    return error


@pytest.mark.parametrize("kind", error_classes())
def test_error_survives_json_pickle_and_copy(kind):
    def described(error):
        return type(error), str(error), json.dumps([error.args, vars(error)], sort_keys=True)

    error = example_of(kind)
    error.add_note("while selling")
    for twin in (pickle.loads(pickle.dumps(error)), copy.copy(error), copy.deepcopy(error)):
        assert described(twin) == described(error)


def through_celery(error, serializer):
    """Return the error that a caller reads from the result backend, after a task has raised `error`."""
    app = Celery(set_as_current=False, backend="cache+memory://")
    app.conf.update(task_store_eager_result=True, result_serializer=serializer, accept_content=[serializer])

    @app.task(shared=False)
    def fail():
        raise error

    return app.AsyncResult(fail.apply().id).result


@pytest.mark.framework
@pytest.mark.parametrize("unavailable", [False, True])
@pytest.mark.parametrize("kind", error_classes())
def test_error_keeps_its_kind_and_mark_in_a_celery_result(kind, unavailable):
    def described(error):
        return (
            type(error),
            str(error),
            [getattr(error, name, None) for name in ("kind", "unavailable", "args")],
        )

    error = example_of(kind, unavailable)
    for serializer in ("json", "pickle"):
        assert described(through_celery(error, serializer)) == described(error)


@pytest.mark.framework
@pytest.mark.parametrize("serializer", ["json", "pickle"])
def test_refused_value_that_cannot_be_stored_is_described(serializer):
    twin = through_celery(InvalidInputError("refused", "key", lambda: 1, "text"), serializer)
    assert (type(twin), twin.field, "lambda" in twin.value) == (InvalidInputError, "key", True)
