"""Generated sequences of flushes, kills, restores, new nodes, moves and erasures, compared with a model.

After every step, each node's answer is exact or names its gap. Once the history has settled, it is exact, and no
file holds an erased user. STORE_SEEDS=FIRST..END selects the sequences.
The class `S3` needs seaweedfs's `weed` and boto3.
"""

import copy
import itertools
import os
import random
import shutil
import tempfile
import threading
import time
import unittest
from contextlib import ExitStack, suppress
from pathlib import Path

from harness import Cluster, free_address, spawn, wait_for
from history.calls import error_of, event, exposure, gaps, send_events, start_experiment, start_node, totals
from history.test_store import ORDER, doctor, hashes, outcome, users_in

SEEDS = range(*map(int, os.environ.get("STORE_SEEDS", "0..1").split("..")))


class Folders:
    options = ()

    def __init__(self, stack):
        self.url = stack.enter_context(tempfile.TemporaryDirectory())

    def files(self, url):
        return {str(path): path.read_bytes() for path in Path(url).rglob("*") if path.is_file()}

    def delete(self, url):
        shutil.rmtree(url, ignore_errors=True)


class Bucket:
    def __init__(self, stack, client):
        self.client, self.url = client, f"s3://data/{random.SystemRandom().getrandbits(32):x}"
        self.options = ("--set", f"warehouse.endpoint={client.meta.endpoint_url}")
        stack.callback(self.delete, self.url)

    def keys(self, url):
        listed = self.client.list_objects_v2(Bucket="data", Prefix=url.removeprefix("s3://data/") + "/")
        return [one["Key"] for one in listed.get("Contents", []) if not one["Key"].endswith("/")]

    def files(self, url):
        return {key: self.client.get_object(Bucket="data", Key=key)["Body"].read() for key in self.keys(url)}

    def delete(self, url):
        for key in self.keys(url):
            self.client.delete_object(Bucket="data", Key=key)


class World:
    """A cluster and its model: the variant and the orders of each user, by experiment."""

    def __init__(self, stack, store, seed):
        self.cluster, self.store, self.rng = Cluster(stack, size=0), store, random.Random(seed)
        self.names = itertools.count(1)
        self.model, self.erased, self.saved, self.url, self.is_restored = {}, set(), None, "", set()
        self.add_node()
        self.cluster.run("history set --on", attempts=60)
        self.cluster.run(f"metric set orders --event '{ORDER}' --kind count")
        self.new_experiment()

    def add_node(self):
        self.cluster.add(*self.store.options, data=f"data/{len(self.cluster.nodes) + 1}")

    def new_experiment(self):
        self.key = f"test-{next(self.names)}"
        start_experiment(self.cluster, "--primary-metric orders", key=self.key)
        self.model[self.key] = {}
        # Nobody erases these two, so that both arms have a row.
        self.enroll({f"kept-{self.key}-{arm}": (arm, 1) for arm in "ab"})

    def enroll(self, users):
        exposures = [exposure(user, arm, experiment=self.key) for user, (arm, _) in users.items()]
        send_events(
            self.cluster, exposures, [event(ORDER, user) for user, (_, orders) in users.items() for _ in range(orders)]
        )
        self.model[self.key] |= users

    def traffic(self):
        self.enroll({f"user-{next(self.names)}": (self.rng.choice("ab"), self.rng.randrange(4)) for _ in range(20)})

    def flush(self):
        self.cluster.run("history flush", attempts=5)

    def kill(self):
        """Kills a node, most often the leader, while it may be writing, moving or erasing."""

        def flush():
            with suppress(OSError):
                self.cluster.post("/featureops.v1.HistoryService/FlushHistory", {})

        number = self.rng.choice([self.cluster.leader(), self.rng.choice(list(self.cluster.nodes))])
        thread = threading.Thread(target=flush)
        thread.start()
        time.sleep(self.rng.uniform(0, 0.4))
        self.cluster.nodes[number].kill()
        self.cluster.nodes[number].start(wait=False)
        thread.join()
        self.wait_for_nodes()

    def wait_for_nodes(self):
        for node in self.cluster.nodes.values():
            node.wait_until_ready()

    def erase(self):
        known = sorted(user for users in self.model.values() for user in users if user.startswith("user"))
        self.forget(self.rng.sample(known, min(len(known), 5)))

    def forget(self, users):
        if users:
            self.cluster.run("unit erase" + "".join(f" --key {user}" for user in users), attempts=5)
        self.erased |= set(users)
        self.model = {key: {u: own[u] for u in own if u not in self.erased} for key, own in self.model.items()}

    def move(self):
        """Sets the url without waiting for the files, so that the next step meets the move."""
        self.url = f"{self.store.url}/{next(self.names)}"
        settings = {"enabled": True, "url": self.url}
        wait_for(
            "the url",
            lambda: self.cluster.post("/featureops.v1.HistoryService/SetHistory", {"settings": settings})[0] == 200,
        )

    def grow(self):
        if len(self.cluster.nodes) < 3:
            self.add_node()
            self.wait_for_nodes()
        if not self.url:
            self.move()

    def backup(self):
        path = f"{self.cluster.folder}/{next(self.names)}.fobackup"
        self.cluster.run(f"backup create {path} --with-history=false", attempts=5)
        self.saved = (path, copy.deepcopy(self.model))

    def restore(self):
        """Follows the guide: restores, erases again, releases the hold, and deletes the old cluster's folder."""
        if not self.saved:
            self.backup()
            self.traffic()
        self.settle()
        old_root, data = self.cluster.read("history status")["location"], Path(self.cluster.folder, "data")
        for node in self.cluster.nodes.values():
            node.kill()
        before = self.store.files(old_root) if self.url else {}
        (path, self.model), self.saved = self.saved, None
        old = data.rename(data.with_name("old"))
        self.cluster.run(f"restore {path} --data {data}/1")
        if not self.url:
            shutil.copytree(old / "1/history", data / "1/history", dirs_exist_ok=True)
        shutil.rmtree(old)
        self.cluster.nodes = {1: self.cluster.nodes[1]}
        self.cluster.start()
        self.is_restored = set(self.model)
        self.cluster.run(f"history set --url '{self.url}'")
        self.forget(sorted(self.erased))
        self.cluster.run("freeze remove 1")
        self.flush()
        outcome(self.cluster, "history check")
        if self.url:
            assert self.store.files(old_root) == before, "the old cluster's files were changed"
            self.store.delete(old_root)
        self.new_experiment()

    def compare(self, is_settled=False):
        for (key, users), number in itertools.product(self.model.items(), self.cluster.nodes):
            expected = [[orders for own, orders in users.values() if own == arm] for arm in "ab"]
            expected = [(len(orders), sum(orders)) for orders in expected]
            request = {"name": f"environments/production/experiments/{key}"}
            status, result = self.cluster.nodes[number].try_call("HistoryService/QueryExperiment", request)
            if status != 200:
                assert not is_settled and "put back a copy" in str(result), result
            elif is_settled or result.get("complete"):
                assert totals(result) == expected, (key, number, expected, result)
                assert ("restored" in gaps(result)) if key in self.is_restored else result.get("complete"), result
            else:
                assert gaps(result), result

    def settle(self):
        self.flush()
        self.cluster.run("history check", attempts=3)
        self.compare(is_settled=True)
        assert not (
            faults := [doctor(self.cluster, number) for number in self.cluster.nodes if doctor(self.cluster, number)]
        ), faults
        files = self.store.files(self.store.url)
        for folder in Path(self.cluster.folder).glob("data/*/history"):
            files |= Folders.files(None, folder)
        # A node that is killed while it tests a place leaves its test file, which holds no data.
        files = {name: content for name, content in files.items() if "/probe-" not in name}
        files = {name: content for name, content in files.items() if not name.endswith("/cluster-id")}
        assert all(name.endswith(".parquet") for name in files), list(files)
        listed = [name for name in files if "/unlisted/" not in name]
        assert len(listed) == int(self.cluster.read("history status")["files"]), listed
        with tempfile.TemporaryDirectory() as copies:
            for number, content in enumerate(files.values()):
                Path(copies, str(number)).write_bytes(content)
            found = users_in(list(Path(copies).iterdir()))
        assert not found & hashes(self.cluster, self.erased), "an erased user is in a file"
        assert found >= hashes(self.cluster, [user for users in self.model.values() for user in users])


class Sequences:
    def test_sequences(self):
        for seed in SEEDS:
            with self.subTest(seed=seed), ExitStack() as stack:
                world = World(stack, self.store(stack), seed)
                steps = ["flush", "kill", "backup", "restore", "grow", "move", "erase"]
                steps += world.rng.choices([*steps, "kill", "erase", "move"], k=5)
                world.rng.shuffle(steps)
                for at, step in enumerate(steps):
                    try:
                        world.traffic()
                        getattr(world, step)()
                        world.compare()
                    except Exception as error:
                        error.add_note(f"after {steps[: at + 1]}")
                        raise
                world.settle()


class Folder(Sequences, unittest.TestCase):
    store = Folders


class Seaweed(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        import boto3

        stack = cls.enterClassContext(ExitStack())
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        os.environ |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
        kinds = [f"{server}.port{grpc}" for server in ("master", "volume", "filer", "s3") for grpc in ("", ".grpc")]
        ports = {kind: free_address().split(":")[1] for kind in kinds}
        line = "weed -logtostderr=false -logdir=. server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -s3 -s3.port.iceberg=0"
        line += " -volume.max=50 -master.volumeSizeLimitMB=64 -master.telemetry=false"
        spawn(stack, [*line.split(), *(f"-{kind}={port}" for kind, port in ports.items())], folder)
        keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test", "region_name": "us-east-1"}
        cls.client = boto3.client("s3", endpoint_url=f"http://127.0.0.1:{ports['s3.port']}", **keys)

        def is_ready():
            with suppress(Exception):
                cls.client.create_bucket(Bucket="data")
            with suppress(Exception):
                return cls.client.put_object(Bucket="data", Key="ready", Body=b"yes")

        wait_for("the bucket", is_ready, seconds=120)

    def store(self, stack):
        return Bucket(stack, self.client)


class S3(Sequences, Seaweed):
    def test_a_bucket_that_cannot_be_written_is_refused(self):
        with ExitStack() as stack:
            node = start_node(stack, *self.store(stack).options)
            # The client repeats a request that the store fails, so the probe may run out of time first.
            self.assertRegex(error_of(node, "history set --url s3://absent/history"), "test file|did not answer")
            self.assertNotIn("absent", str(node.read("history status")["settings"]))
