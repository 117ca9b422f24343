"""Brokers and locks that are sent to a worker process. Unpickling behaves alike in any process, so this is one."""

import copy
import logging
import pickle
from collections import deque
from concurrent.futures import ThreadPoolExecutor

import pytest
lazy import cloudpickle

from tests.support.certificates import make_authority
from ticketing import FakeTicket, InvalidInputError, LockTimeout, TicketBroker
from ticketing.client import broker as broker_module

SECRET = "the-client-token"


@pytest.fixture
def configure(tmp_path, monkeypatch):
    """Return a function that gives this process a new client.toml."""

    def configure(*addresses, name="client.toml"):
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_text(f'addrs = {list(addresses)}\ntoken = "{SECRET}"\n')

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("CONFIG", "ADDRS", "TOKEN", "TLS"):
        monkeypatch.delenv(f"TICKETING_{name}", raising=False)
    return configure


@pytest.fixture
def broker(threaded, configure, monkeypatch):
    threaded.server.tokens = (SECRET,)
    configure(threaded.address)
    monkeypatch.setattr(broker_module, "_worker_brokers", unpickled := deque(maxlen=16))
    with TicketBroker.from_config() as broker:
        yield broker
    for each in unpickled:
        each.close()


def sent(value, module=pickle):
    data = module.dumps(value)
    assert SECRET.encode() not in data
    return pickle.loads(data)


@pytest.mark.parametrize("name", ["pickle", pytest.param("cloudpickle", marks=pytest.mark.framework)])
def test_every_kind_of_lock_arrives_with_its_options(threaded, broker, name):
    module = cloudpickle if name == "cloudpickle" else pickle
    assert broker.wait_ready_sync(10)
    locks = broker.lock("a", wait=0), broker.lock_all(["a", "b"], wait=0), broker.mutex("a", wait=0)
    for lock in locks:
        with sent(lock, module), pytest.raises(LockTimeout), sent(lock, module):
            pass
    assert sent(broker.once("job", hold=5), module).run_sync(lambda ticket: ticket.key).value == "job"
    semaphore = broker.semaphore("gpu", 8, weight=3, note="train", max_waiting=2)
    assert sent(semaphore, module)._options == semaphore._options


@pytest.mark.framework
def test_a_decorated_function_is_sent_by_value(threaded, broker):
    @broker.lock("seat/{number}")
    def book(number: int, work):
        return work()

    assert sent(book, cloudpickle)(7, lambda: threaded.locks.holder(b"seat/7"))
    assert not threaded.locks.holder(b"seat/7")


def test_a_worker_has_one_broker_until_a_task_closes_it(broker):
    worker = sent(broker)
    assert worker is not broker
    assert worker.wait_ready_sync(10)
    assert sent(broker) is sent(worker) is sent(TicketBroker.from_config()) is worker
    with worker.lock("a", reentrant=True) as outer, sent(broker.lock("a", reentrant=True)) as inner:
        assert inner is outer
    worker.close()
    assert sent(broker).wait_ready_sync(10)


def test_a_lock_that_is_in_use_arrives_without_its_ticket(broker):
    lock = broker.lock("a", wait=0, reentrant=True)
    with lock, pytest.raises(LockTimeout), sent(lock):
        pass


def test_options_travel_but_hooks_stay(threaded, broker, configure, tmp_path, monkeypatch):
    configure(threaded.address, name="team.toml")
    events = []
    logger = logging.LoggerAdapter(logging.getLogger("app"), {"token": SECRET})
    sender = TicketBroker.from_config("team.toml", name="trainer", on_event=events.append, logger=logger)
    monkeypatch.chdir(tmp_path.parent)
    with sent(sender.lock("a")):
        assert threaded.server.log[0].session.hello.startswith(b"trainer ")
    assert not events


@pytest.mark.parametrize(
    ("path", "advice"),
    [
        (None, "no cluster is configured here .*; set TICKETING_CONFIG in the worker's environment"),
        ("client.toml", "client.toml.*no such file; put the file at that path"),
    ],
)
def test_a_worker_without_a_configuration_fails_in_its_task(
    threaded, broker, configure, tmp_path, path, advice
):
    lock = TicketBroker.from_config(path).lock("a")
    (tmp_path / "client.toml").unlink()
    lock = sent(sent(lock))  # as through a scheduler, which has no configuration
    with pytest.raises(InvalidInputError, match=f"this worker process cannot use .*{advice}"), lock:
        pass
    assert not threaded.server.connections
    configure(threaded.address)
    with lock:
        assert threaded.locks.holder(b"a")


@pytest.mark.parametrize("used_before", [False, True])
def test_a_worker_of_another_cluster_sends_nothing(threaded, broker, configure, used_before):
    if used_before:
        assert sent(broker).wait_ready_sync(10)
    configure("127.0.0.1:1")
    foreign = TicketBroker.from_config()
    configure(threaded.address)
    text = f"lists {threaded.address}, but the sender's cluster is at 127.0.0.1:1"
    with pytest.raises(InvalidInputError, match=text):
        sent(foreign.mutex("a")).acquire()
    assert not threaded.server.log


def test_an_address_that_the_sender_has_learned_is_enough(threaded, broker, configure):
    configure(threaded.address.replace("127.0.0.1", "localhost"))
    with TicketBroker.from_config() as sender:
        assert sender.wait_ready_sync(10)
        configure(threaded.address)
        assert sent(sender).wait_ready_sync(10)


def test_a_secret_argument_refuses(threaded, broker, tmp_path):
    for sender, advice in (
        (TicketBroker([threaded.address], token=SECRET), "create it with `TicketBroker.from_config"),
        (TicketBroker.from_config(token=SECRET), "reveal its argument `token`; leave that out"),
    ):
        for value in (sender, sender.lock("a"), sender.mutex("a"), sender.once("a", hold=1)):
            with pytest.raises(TypeError, match=f"cannot pickle a TicketBroker or its locks.*{advice}"):
                pickle.dumps(value)


def test_a_ca_travels_unless_its_text_has_a_private_key(broker, tmp_path):
    pem = make_authority(tmp_path / "ca").ca.read_bytes()
    assert pem in pickle.dumps(TicketBroker.from_config(ca_pem=pem))
    key = b"-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"
    with pytest.raises(TypeError, match="reveal its argument `ca_pem`"):
        pickle.dumps(TicketBroker.from_config(ca_pem=pem + key))


def test_a_ticket_refuses_with_advice_for_its_kind(broker):
    def advice(value):
        with pytest.raises(TypeError, match="cannot pickle a Ticket") as caught:
            pickle.dumps(value)
        return "`ticket.slots`" in str(caught.value), "instead of a block or a mutex" in str(caught.value)

    loose = broker.lock("a").acquire_sync()
    with broker.lock("b") as ticket, broker.mutex("c") as mutex:
        assert advice(ticket) == advice(ticket.lost) == advice(mutex.ticket) == (False, True)
    assert (advice(loose), advice(FakeTicket(slots=[0, 1]))) == ((False, False), (True, False))
    assert loose.release_sync()


def test_only_the_thread_that_holds_a_mutex_cannot_send_it(broker):
    with broker.mutex("a") as mutex, ThreadPoolExecutor(1) as other:
        for clone in (pickle.dumps, copy.copy):
            with pytest.raises(TypeError, match=r"while this thread holds it.*release it first"):
                clone(mutex)
        assert not other.submit(sent, mutex).result().acquire(blocking=False)
    with sent(mutex) as arrived:
        assert arrived.owned()


def with_id(tmp_path, cluster_id):
    with (tmp_path / "client.toml").open("a") as file:
        file.write(f'cluster_id = "{cluster_id}"\n')


@pytest.mark.usefixtures("broker")
def test_a_worker_refuses_another_cluster_id_at_the_same_address(threaded, configure, tmp_path):
    with_id(tmp_path, "a" * 12)
    data = pickle.dumps(TicketBroker.from_config().lock("a"))
    configure(threaded.address)
    with_id(tmp_path, "b" * 12)
    refusal = f"names cluster {'b' * 12}, but the sender's cluster is {'a' * 12}"
    with pytest.raises(InvalidInputError, match=refusal), pickle.loads(data):
        pass
    assert not threaded.server.log


@pytest.mark.usefixtures("broker")
def test_a_worker_with_the_senders_id_needs_no_address_of_the_sender(threaded, configure, tmp_path):
    configure("127.0.0.1:1")
    with_id(tmp_path, "a" * 12)
    data = pickle.dumps(TicketBroker.from_config().lock("a"))
    configure(threaded.address)
    with_id(tmp_path, "a" * 12)
    with pickle.loads(data) as ticket:
        assert ticket.key == "a"


@pytest.mark.usefixtures("broker")
def test_a_worker_whose_file_has_no_id_expects_the_senders(threaded, configure, tmp_path):
    with_id(tmp_path, "a" * 12)
    data = pickle.dumps(TicketBroker.from_config())
    configure(threaded.address)
    worker = pickle.loads(data)
    assert worker.wait_ready_sync(10)
    assert "this program uses cluster aaaa" in worker._settings.access.identity.node_refusal("b" * 12)


def test_addresses_from_an_argument_or_a_variable_ignore_the_files_id(configure, tmp_path, monkeypatch):
    configure("127.0.0.1:1")
    with_id(tmp_path, "a" * 12)
    brokers = [TicketBroker.from_config(), TicketBroker.from_config(addrs=["127.0.0.1:2"])]
    monkeypatch.setenv("TICKETING_ADDRS", "127.0.0.1:2")
    brokers.append(TicketBroker.from_config())
    assert [each._settings.access.identity.cluster_id for each in brokers] == ["a" * 12, "", ""]
