"""MongoDB, Redis and S3 for the search. Each starts its server, and has the methods that sql_stores.py describes.

`names(holder)` returns the client that a recipe expects, and `owners()` the stored buyers of seat 17.
"""

import json
import os
import shutil
import subprocess
import threading
from contextlib import ExitStack, suppress
from functools import partial
from types import SimpleNamespace

import boto3
import botocore.config
import botocore.exceptions
import botocore.session
import pymongo
import redis

from tests.support.needs import conda_program, missing
from tests.support.waiting import until_sync
from ticketing.operate.local.cluster import free_ports


class _Store(ExitStack):
    shortest_idle_s = None

    def __init__(self, folder):
        super().__init__()
        self._folder = folder
        self.port, self._second_port = free_ports(2)

    def _serve(self, program, options, probe, errors, **variables):
        def answers():
            assert process.poll() is None, (self._folder / "log").read_text()
            with suppress(errors):
                return probe()

        log = self.enter_context((self._folder / "log").open("w"))
        variables |= {"HOME": str(self._folder), "PATH": os.environ["PATH"]}
        process = self.enter_context(
            subprocess.Popen(
                [program, *options.split()], cwd=self._folder, env=variables, stdout=log, stderr=log
            )
        )
        self.callback(process.kill)
        until_sync(answers, f"{program} answers", 180)

    def has_waiter(self):
        return False


def _stepping(holder, client, *methods):
    def call(method, *arguments, **options):
        holder.before(method)
        return getattr(client, method)(*arguments, **options)

    return SimpleNamespace(**{method: partial(call, method) for method in methods})


class Redis(_Store):
    def start(self):
        program = shutil.which("redis-server") or missing(
            "Redis is not installed (Debian: apt-get install redis-server)"
        )
        self.client = self.enter_context(redis.Redis("127.0.0.1", self.port, decode_responses=True))
        self._serve(program, f"--bind 127.0.0.1 --port {self.port}", self.client.ping, redis.ConnectionError)

    def reset(self, _idle_s):
        self.client.delete("seat/17")

    def names(self, holder):
        return {"r": _stepping(holder, self.client, "eval")}

    def owners(self):
        return [self.client.hget("seat/17", "owner")]


class S3(_Store):
    def start(self):
        user, secret = "test-user", "test-secret"
        # The client must read none of the developer's settings, and look for no other credentials.
        unset = {"config_file": os.devnull, "credentials_file": os.devnull, "profile": None}
        session = botocore.session.Session({name: (None, None, value, None) for name, value in unset.items()})
        config = botocore.config.Config(proxies={}, defaults_mode="legacy", retries={"total_max_attempts": 1})
        self.client = boto3.Session(user, secret, region_name="us-east-1", botocore_session=session).client(
            "s3", endpoint_url=f"http://127.0.0.1:{self.port}", config=config
        )
        self.callback(self.client.close)
        # MinIO drops a connection on which it has refused a write, and this client does not retry.
        self.client.meta.events.register("before-send", self._use_the_connection_once)
        self._serve(
            conda_program("minio-2025", "minio"),
            f"server data --address 127.0.0.1:{self.port} --console-address 127.0.0.1:{self._second_port}",
            lambda: self.client.create_bucket(Bucket="shop"),
            (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError),
            MINIO_ROOT_USER=user,
            MINIO_ROOT_PASSWORD=secret,
            **dict.fromkeys(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"], "off"),
        )

    @staticmethod
    def _use_the_connection_once(request, **_):
        request.headers["Connection"] = "close"

    def reset(self, _idle_s):
        self.client.delete_object(Bucket="shop", Key="seat/17")
        self.client.put_object(Bucket="shop", Key="seat/17", Body='{"token": "0"}', IfNoneMatch="*")

    def names(self, holder):
        return {"s3": _stepping(holder, self.client, "get_object", "put_object")}

    def owners(self):
        return [json.load(self.client.get_object(Bucket="shop", Key="seat/17")["Body"]).get("owner")]


class MongoDB(_Store, pymongo.monitoring.CommandListener):
    """A conflicting transaction is repeated instead of waiting. The search holds the repeat until it can succeed."""

    shortest_idle_s = 1

    def start(self):
        self._thread, self._conflict = threading.local(), False
        connect = partial(pymongo.MongoClient, "127.0.0.1", self.port, directConnection=True, w="majority")
        with connect(serverSelectionTimeoutMS=1000) as first:
            options = f"--dbpath . --bind_ip 127.0.0.1 --port {self.port} --nounixsocket --replSet shop"
            hello = partial(first.admin.command, "hello")
            self._serve(conda_program("mongodb-8.0", "mongod"), options, hello, pymongo.errors.PyMongoError)
            members = [{"_id": 0, "host": f"127.0.0.1:{self.port}"}]
            first.admin.command("replSetInitiate", {"_id": "shop", "members": members})
            until_sync(lambda: hello()["isWritablePrimary"], "MongoDB elects its only member")
        self.client = self.enter_context(connect())
        self._watched = self.enter_context(connect(event_listeners=[self]))
        self._collections = [self.client.shop.create_collection(name) for name in ("seats", "sales", "marks")]

    def reset(self, idle_s):
        self.client.admin.command("setParameter", transactionLifetimeLimitSeconds=idle_s)
        for collection in self._collections:
            collection.delete_many({})

    def names(self, holder):
        self._thread.holder = holder
        return {"db": self._watched.shop}

    def owners(self):
        return [found["owner"] for each in self._collections for found in each.find() if "owner" in found]

    def has_waiter(self):
        return self._conflict and self.client.admin.command("serverStatus")["transactions"]["currentOpen"]

    def started(self, event):
        if holder := getattr(self._thread, "holder", None):
            holder.before(event.command_name)

    def succeeded(self, event):
        pass

    def failed(self, event):
        if event.failure.get("codeName") == "WriteConflict":
            self._conflict = True
            until_sync(lambda: not self.has_waiter(), "the other transaction ends")
            self._conflict = False
