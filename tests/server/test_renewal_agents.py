"""A node under the file layouts of renewal agents. Each generator yields between the writes of one agent."""

import asyncio
import functools
import ipaddress
import os
import shutil
import ssl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding

from tests.support.standalone import standalone
from tests.support.tls_files import CA, CA_USAGE, issue, pem
from ticketing.common.certificates import NodeCertificate
from ticketing.server import service
from ticketing.server.shell.settings import TlsFiles

HOST = "127.0.0.1"
ROOT = issue("root", None, CA, CA_USAGE)
ISSUER = issue("intermediate", ROOT, CA, CA_USAGE)


def new_pair(*extensions, key=None):
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(HOST))])
    return issue("node", ISSUER, names, *extensions, days=1, age_days=0.01, key=key)


@functools.cache
def rsa_key():
    return rsa.generate_private_key(65537, 2048)


def certbot(folder, leaf, key):
    """It numbers the files in an archive, then deletes and creates one link after the other."""
    for name, content in {"privkey": pem(key), "fullchain": pem(leaf, ISSUER[0])}.items():
        (archived := folder / f"{name}{leaf.serial_number}.pem").write_bytes(content)
        (folder / f"{name}.pem").unlink(missing_ok=True)
        yield
        (folder / f"{name}.pem").symlink_to(archived.name)
        if name == "privkey":
            yield


def cert_manager(folder, leaf, key):
    """The kubelet writes the Secret to a new directory, and swaps the link to that directory."""
    (new := folder / f"..{leaf.serial_number}").mkdir()
    for name, content in {"tls.key": pem(key), "tls.crt": pem(leaf, ISSUER[0])}.items():
        (new / name).write_bytes(content)
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    (folder / "..data_tmp").symlink_to(new.name)
    yield
    old = (folder / "..data").resolve()
    (folder / "..data_tmp").replace(folder / "..data")
    if old.name != "..data":
        shutil.rmtree(old)


def step(folder, leaf, key):
    """It overwrites the chain, and then the key."""
    (folder / "node.crt").write_bytes(b"")
    yield
    (folder / "node.crt").write_bytes(pem(leaf, ISSUER[0]))
    yield
    (folder / "node.key").write_bytes(pem(key))


def vault_files(folder, leaf, key):
    """A template with `writeToFile` overwrites the key and the certificate, and appends the issuer."""
    (folder / "node.key").write_bytes(pem(key))
    yield
    (folder / "node.crt").write_bytes(pem(leaf))
    yield
    (folder / "node.crt").write_bytes(pem(leaf, ISSUER[0]))


def vault_bundle(folder, leaf, key):
    """A template renders everything into one file, which it renames."""
    (folder / "draft").write_bytes(pem(key, leaf, ISSUER[0], ROOT[0]).rstrip())
    yield
    (folder / "draft").replace(folder / "bundle.pem")


LAYOUTS = {
    certbot: ("fullchain.pem", "privkey.pem"),
    cert_manager: ("tls.crt", "tls.key"),
    step: ("node.crt", "node.key"),
    vault_files: ("node.crt", "node.key"),
    vault_bundle: ("bundle.pem", "bundle.pem"),
}


def trusting_the_root():
    return ssl.create_default_context(cadata=pem(ROOT[0]).decode())


def node_under(agent, folder, pair):
    list(agent(folder, *pair))
    (folder / "root.pem").write_bytes(pem(ROOT[0]))
    certificate, key = (folder / name for name in LAYOUTS[agent])
    files = TlsFiles(ca=folder / "root.pem", certificate=certificate, key=key)
    return standalone(folder, trusting_the_root, tls=files)


async def presented(node):
    _, writer = await asyncio.open_connection(*node.service.spec.client.split(":"), ssl=trusting_the_root())
    certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    writer.transport.abort()
    return x509.load_der_x509_certificate(certificate)


@pytest.fixture
def check_files(monkeypatch):
    """Return a function that lets the node check its files once."""
    turns, sleep = asyncio.Barrier(2), asyncio.sleep
    monkeypatch.setattr(service, "WATCH_S", interval := object())
    waiting = asyncio.Event()

    async def gated_sleep(delay):
        if delay is not interval:
            return await sleep(delay)
        waiting.set()
        return await turns.wait()

    async def check():
        await waiting.wait()
        waiting.clear()
        await turns.wait()
        await waiting.wait()

    monkeypatch.setattr(asyncio, "sleep", gated_sleep)
    return check


@pytest.mark.parametrize("agent", LAYOUTS)
async def test_node_keeps_its_pair_without_an_alert_until_the_new_one_is_complete(
    tmp_path, check_files, agent
):
    async with node_under(agent, tmp_path, old := new_pair()) as node:
        for new in (new_pair(), new_pair(key=rsa_key()), new_pair()):
            for _ in agent(tmp_path, *new):
                await check_files()
                assert (await presented(node), node.service.reload_fault) == (old[0], None)
            await check_files()
            assert await presented(node) == new[0]
            old = new
    assert node.output.getvalue().count("(changed: certificate)") == 3
    assert " error " not in node.output.getvalue()
    assert "expires soon" not in node.output.getvalue()


async def test_a_forbidden_key_is_pending_at_one_check_and_a_fault_at_the_next(
    tmp_path, check_files, monkeypatch
):
    async with node_under(vault_files, tmp_path, new_pair()) as node:
        (tmp_path / "node.key").write_bytes(b"")
        monkeypatch.setattr("os.access", lambda _, mode: mode != os.R_OK)  # Root may read any real file.
        for expected in ((True, False), (False, True)):
            await check_files()
            assert (bool(node.service.reload_pending), bool(node.service.reload_fault)) == expected


async def test_a_renewal_that_never_finishes_is_reported(tmp_path, check_files):
    async with node_under(vault_files, tmp_path, new_pair()) as node:
        next(renewal := vault_files(tmp_path, *new_pair()))
        for _ in range(service.RENEWAL_CHECKS + 1):
            assert node.service.reload_fault is None
            await check_files()
        assert "the key must belong to the first certificate" in node.service.reload_fault
        list(renewal)
        await check_files()
        assert node.service.reload_fault is None


async def test_files_that_change_during_a_reload_are_checked_again(tmp_path, monkeypatch):
    async with node_under(vault_files, tmp_path, old := new_pair()) as node:
        drafts = [pem(old[0])]

        def read_then_lose_the_chain(*files):
            checked = NodeCertificate(*files)
            if drafts:
                (tmp_path / "node.crt").write_bytes(drafts.pop())
            return checked

        monkeypatch.setattr("ticketing.server.shell.net.tls.NodeCertificate", read_then_lose_the_chain)
        assert "intermediate" in await node.service.reload()
        assert await presented(node) == old[0]


LEAF, KEY = new_pair()
SERVER_ONLY, _ = new_pair(x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH]), key=KEY)
MISTAKES = {
    "put the intermediate CAs after the certificate in {certificate}": {"certificate": pem(LEAF)},
    "{ca} has only an intermediate CA": {"ca": pem(ISSUER[0])},
    "{ca} lacks the root": {"ca": pem(SERVER_ONLY), "certificate": pem(LEAF, ISSUER[0], ROOT[0])},
    "{ca}: holds no certificate": {"ca": b""},
    "{certificate} and its CAs must allow both": {"certificate": pem(SERVER_ONLY, ISSUER[0])},
    "{certificate} is self-signed": {"certificate": pem(issue("node", None, key=KEY)[0])},
    "the key must belong to the first certificate": {"certificate": pem(ISSUER[0], LEAF)},
    "{certificate}: two PEM blocks share a line": {"certificate": pem(LEAF).rstrip() + pem(ISSUER[0])},
    "{certificate}: holds no certificate in PEM": {"certificate": LEAF.public_bytes(Encoding.DER)},
    "{key}: holds no private key": {"key": pem(LEAF)},
}


@pytest.mark.parametrize("message", MISTAKES)
def test_error_says_what_is_missing(tmp_path, message):
    contents = {"ca": pem(ROOT[0]), "certificate": pem(LEAF, ISSUER[0]), "key": pem(KEY)} | MISTAKES[message]
    files = {name: tmp_path / name for name in contents}
    for name, content in contents.items():
        files[name].write_bytes(content)
    assert message.format_map(files) in NodeCertificate(**files).check([HOST]).error
