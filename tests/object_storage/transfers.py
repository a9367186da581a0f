"""Runs object-storage.sh against SeaweedFS, with busybox as in the image of rclone. `run` starts this program."""

import os
import re
import shutil
import subprocess
import sys
import time
import unittest
from contextlib import closing
from pathlib import Path
from tempfile import mkdtemp

from redis import Redis

from testbed import ROOT, connect, wait_until
from testbed.pods import DURABLE, PATIENT, Cluster, Hive

SCRIPT = ROOT / "deploy/helm/redis-hive/files/object-storage.sh"
STORED = ROOT / "tests/stored/f4eac048"
WITH_KEYS = next(STORED.glob("hive/backups/*.rdb")).read_bytes()
WITHOUT_KEYS = b"REDIS0011\xfe\x00\xff" + bytes(8)
SHARDS = {f"new/{file.name}": file.read_bytes() for file in STORED.glob("cluster/backups/*/*.rdb")}
OLD = [f"backup-2020010{day}T000000Z" for day in range(1, 5)]
IMAGE, S3 = Path(mkdtemp()), Path(mkdtemp())
ENDPOINT, KEY, SECRET = (f"RCLONE_CONFIG_STORE_{name}" for name in ("ENDPOINT", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"))
ACCESS = {"PATH": str(IMAGE), ENDPOINT: "http://127.0.0.1:8333", KEY: "writer", SECRET: "writer-secret"}
TIMEOUT = 120
HIVE_URL = "http://redis-hive-peers:6391"
# The script has one exit code, so its errors are told apart by the pages, values and files that they name.
NO_KEYS = "restore.md#from-object-storage"


def run(*command: str | Path, **options) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT, **options).stdout


def setUpModule() -> None:
    run(shutil.which("busybox"), "--install", "-s", IMAGE)
    (IMAGE / "rclone").symlink_to(shutil.which("rclone"))
    run(Path(__file__).with_name("server"), "127.0.0.1", S3)


def rclone(*arguments: str | Path) -> str:
    settings = {"RCLONE_CONFIG": "/dev/null", "RCLONE_CONFIG_STORE_TYPE": "s3", "RCLONE_CONFIG_STORE_PROVIDER": "Other"}
    return run("rclone", "--quiet", *arguments, env=ACCESS | settings)


def directory(files: dict[str, bytes]) -> Path:
    path = Path(mkdtemp())
    for name, contents in files.items():
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_bytes(contents)
    return path


def files_of(*backups: str, folder: str = "shop/cache") -> set[str]:
    return {f"{folder}/{backup}/{file}" for backup in backups for file in ("dump.rdb", "SHA256SUMS")}


class Transfers(unittest.TestCase):
    def setUp(self) -> None:
        self.prefix = self.id().rpartition(".")[2]
        self.folder = f"{self.prefix}/shop/cache"

    def put(self, names: set[str]) -> None:
        rclone("copy", directory(dict.fromkeys(names, b"other")), f"store:backups/{self.prefix}")

    def stored(self) -> set[str]:
        return set(rclone("lsf", "--recursive", "--files-only", f"store:backups/{self.prefix}").splitlines())

    def script(self, action: str, work: Path, error: str = "", **variables: str | Path) -> str:
        """Expects success, or else a failure whose output has the pattern `error`, ending in its last line."""
        defaults = {"BUCKET": "backups", "FOLDER": self.folder, "WORK_DIR": work, "SECRET_NAME": "my-s3", "KEEP": "1",
                    "DATA_DIR": directory({}), "PEERS_URL": "http://127.0.0.1:6391"}
        result = subprocess.run(["sh", SCRIPT, action], env=ACCESS | defaults | variables, text=True, timeout=TIMEOUT,
                                stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertEqual(result.returncode, 1 if error else 0, result.stdout)
        self.assertRegex(result.stdout, rf"(?s:{error}).*$")
        return result.stdout

    def upload(self, files: dict[str, bytes] | Path | None = None, **variables: str) -> str:
        """Returns the name of the new backup, once the next one would get another name."""
        work = files if isinstance(files, Path) else directory(files or {"dump.rdb": WITH_KEYS})
        name = re.findall(r"backup-\d+T\d+Z", self.script("upload", work, **variables))[0]
        wait_until("the next second", lambda: time.strftime("backup-%Y%m%dT%H%M%SZ", time.gmtime()) > name)
        return name

    def download(self, error: str = "", **variables: str | Path) -> dict[str, bytes]:
        work = directory({})
        self.script("download", work, error, **variables)
        return {file.name: file.read_bytes() for file in [*work.glob("*.rdb"), *work.glob("shards/*")]}

    def test_a_hive_of_another_name_begins_with_the_backup_in_each_mode(self) -> None:
        work, value = directory({}), os.urandom(12 << 20)
        with Hive(*PATIENT, name="old") as hive, connect(*hive.endpoint) as client:
            self.assertTrue(hive.succeeds("backup", f"{work}/dump.rdb"))
            self.script("upload", work, NO_KEYS)
            client.set("order", value)
            wait_until("both replicas have the key", lambda: client.wait(2, 1000) == 2)
            self.assertTrue(hive.succeeds("backup", f"{work}/dump.rdb"))
        # In several parts, like a large file.
        self.upload(work, RCLONE_CONFIG_STORE_UPLOAD_CUTOFF="5M")
        for flags, has_volumes in ((PATIENT, False), (DURABLE, False), (DURABLE, True)):
            self.script("download", work)
            with Hive(*flags, f"--restore-from={work}", has_volumes=has_volumes) as hive:
                self.assertTrue(connect(*hive.endpoint).get("order") == value, (flags, has_volumes))
                self.assertEqual(self.download(PEERS_URL=HIVE_URL, **{KEY: ""}), {}, "a later pod needs no bucket")

    def test_a_hive_that_cannot_load_its_backup_downloads_again(self) -> None:
        name, source = self.upload(), directory({"dump.rdb": WITH_KEYS[:-20]})
        with closing(Hive(*DURABLE, f"--restore-from={source}", has_volumes=True)) as hive:
            hive.launch(*hive.pods)
            pod = hive.pods[0]
            wait_until("the hive waits", lambda: '"backup-awaited"' in (pod.get("/status") or ""))
            wait_until("the volume has an AOF", (pod.data / "appendonlydir").exists)
            self.assertEqual(self.download(DATA_DIR=pod.data, PEERS_URL=HIVE_URL), {f"{name}.rdb": WITH_KEYS})

    def test_a_volume_with_data_needs_no_bucket(self) -> None:
        for pattern, variables in (("hive/**/redis-hive.record", {}), ("cluster/**/nodes.conf", {"SHARD": "0"})):
            self.assertEqual(self.download(DATA_DIR=next(STORED.glob(pattern)).parent, **variables, **{KEY: ""}), {})

    def test_the_first_pod_of_each_shard_gets_its_file(self) -> None:
        self.upload(SHARDS)
        unused = b"ab :0@0 myself,master - 0 0 0 connected\nvars currentEpoch 0 lastVoteEpoch 0\n"
        for shard in "012":
            name = f"shard-{shard}-of-3.rdb"
            found = self.download(SHARD=shard, POD_NAME=f"new-{shard}-0", DATA_DIR=directory({"nodes.conf": unused}))
            self.assertEqual(found, {"shard-0-of-3.rdb": b"", name: SHARDS[f"new/{name}"]})
        self.assertEqual(self.download(SHARD="0", POD_NAME="new-0-1"), {})
        self.assertEqual(self.download(SHARD="3", POD_NAME="new-3-0"), {})
        self.download("redis-hive-cluster")

    def test_a_running_cluster_needs_no_bucket_and_an_empty_one_is_not_stored(self) -> None:
        work = directory({})
        with Cluster() as cluster:
            self.assertEqual(self.download(SHARD="1", PEERS_URL=f"http://{cluster.name}-peers:6391", **{KEY: ""}), {})
            self.assertTrue(cluster.succeeds("backup", str(work)))
        self.script("upload", work, NO_KEYS)

    def test_nothing_is_deleted_without_a_number(self) -> None:
        old = files_of(*OLD[1:]) | {f"shop/cache/{OLD[0]}/dump.rdb"}
        self.put(old)
        self.assertEqual(files_of(self.upload(KEEP="0")) | old, self.stored())

    def test_only_old_backups_of_this_release_are_deleted(self) -> None:
        stay = files_of(OLD[2], "backup-29990101T000000Z", f"{OLD[0]}-saved")
        for folder in ("test/cache", "shop/cache-2", "shop", "shop/cache/shop/cache", "site/shop/cache"):
            stay |= files_of(OLD[0], folder=folder)
        # The unfinished upload must not take the place of a complete one.
        stay |= {f"shop/cache/{name}" for name in ("dump.rdb", f"{OLD[1]}/my dump.rdb", f"{OLD[3]}/shard-0-of-3.rdb")}
        self.put(stay | files_of(OLD[1]) | {f"shop/cache/{OLD[0]}/shard-1-of-3.rdb"})
        self.assertEqual(files_of(self.upload(KEEP="2")) | stay, self.stored())

    def test_a_file_without_keys_is_recognized_from_each_server(self) -> None:
        library = f"#!lua name=lib\nredis.register_function('f', function() return '{'ab' * 20000}' end)"
        self.put(files_of(*OLD))
        for server in os.environ["SERVERS"].splitlines():
            work, before = directory({}), self.stored()
            command = [server, "--port", "0", "--unixsocket", "socket", "--logfile", "log"]
            with self.subTest(server), Redis(unix_socket_path=f"{work}/socket", socket_timeout=TIMEOUT) as client:
                self.addCleanup(subprocess.Popen(command, cwd=work).kill)
                wait_until("the server listens", (work / "socket").exists)
                # Functions came with Redis 7.
                if not client.info()["redis_version"].startswith("6."):
                    client.function_load(library)
                client.save()
                self.script("upload", work, NO_KEYS)
                self.assertEqual(self.stored(), before)
                client.set("a", "", ex=1000)
                client.move("a", 9)
                client.save()
                self.assertEqual(files_of(self.upload(work)), self.stored())

    def test_data_of_a_module_is_no_key(self) -> None:
        # The module's id, and then a number, a float, a double and a string.
        module = b"\xf7\x81" + b"\xfe" * 8 + b"\x02\x02\x03" + bytes(4) + b"\x04" + bytes(8) + b"\x05\x02\xfe\x00\x00"
        empty, full = ({"dump.rdb": file[:9] + module + file[9:]} for file in (WITHOUT_KEYS, WITH_KEYS))
        self.put(files_of(*OLD))
        self.script("upload", directory(empty), NO_KEYS)
        self.assertEqual(files_of(self.upload(full)), self.stored())

    def test_an_empty_shard_or_an_unknown_format_deletes_nothing(self) -> None:
        self.put(files_of(*OLD))
        self.upload(SHARDS | {"new/shard-1-of-3.rdb": WITHOUT_KEYS})
        self.upload({"dump.rdb": b"REDIS0099\xe0\xff" + bytes(8)})
        self.assertLess(files_of(*OLD), self.stored())

    def test_wrong_settings_fail_with_their_cause_and_delete_nothing(self) -> None:
        self.put(files_of(*OLD))
        for variables, error in (
            ({SECRET: "wrong"}, "SignatureDoesNotMatch.*my-s3"),
            ({KEY: "wrong"}, "InvalidAccessKeyId.*my-s3"),
            ({KEY: ""}, KEY),
            ({"BUCKET": "mistyped"}, "backup.objectStorage.bucket"),
            ({ENDPOINT: "http://127.0.0.1:9"}, "backup.objectStorage.endpoint"),
            ({ENDPOINT: "https://127.0.0.1:8443"}, "CA_CERT"),
        ):
            with self.subTest(variables):
                self.script("upload", directory({"dump.rdb": WITH_KEYS}), error, **variables)
                self.assertEqual(self.download(error, **variables), {})
        self.script("upload", directory(SHARDS), "AccessDenied.*my-s3", **{KEY: "reader", SECRET: "reader-secret"})
        self.assertEqual(self.stored(), files_of(*OLD))

    def test_an_upload_that_differs_stays_unfinished_and_deletes_nothing(self) -> None:
        self.put(files_of(*OLD))
        # The local file changes after its upload, and keeps its size.
        wrapper = f'#!/bin/sh\n[ "$1" != check ] || printf X 1<>dump.rdb\nexec {IMAGE}/rclone "$@"\n'
        path = directory({"rclone": wrapper.encode()})
        (path / "rclone").chmod(0o755)
        self.script("upload", directory({"dump.rdb": WITH_KEYS}), self.folder, PATH=f"{path}:{IMAGE}")
        self.assertEqual([Path(name).name for name in self.stored() ^ files_of(*OLD)], ["dump.rdb"])

    def test_a_private_ca_is_accepted(self) -> None:
        self.upload(CA_CERT=(S3 / "s3.crt").read_text(), **{ENDPOINT: "https://127.0.0.1:8443"})

    def test_only_a_complete_and_intact_backup_is_downloaded(self) -> None:
        self.download("backup.objectStorage.restoreFrom")
        first, second, unfinished = self.upload(), self.upload(KEEP="0"), "backup-29990101T000000Z"
        self.put({f"shop/cache/{unfinished}/dump.rdb"})
        self.assertEqual(self.download(**{KEY: "reader", SECRET: "reader-secret"}), {f"{second}.rdb": WITH_KEYS})
        self.assertEqual(self.download(FOLDER=f"{self.folder}/{first}"), {f"{first}.rdb": WITH_KEYS})
        self.download(f"{first} {second}", FOLDER=f"{self.folder}/{unfinished}")
        self.download("redis-hive(?!-cluster)", SHARD="0")
        for damaged in (f"{second}/dump.rdb", f"{first}/SHA256SUMS"):
            self.put({f"shop/cache/{damaged}"})
            backup = f"{self.folder}/{Path(damaged).parent}"
            self.assertEqual(self.download(f"{backup}/dump.rdb.*restoreFrom", FOLDER=backup), {})


if __name__ == "__main__":
    outcome = unittest.main(exit=False, verbosity=2, warnings="ignore").result
    failed = len(outcome.failures + outcome.errors)
    # `tests/run` adds up these lines.
    print(f"test result: {max(0, outcome.testsRun - failed)} passed; {failed} failed")
    sys.exit(failed > 0 or outcome.testsRun == 0)
