"""Runs object-storage.sh against SeaweedFS and mocks of clouds, with busybox as in rclone's image. `run` starts it."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from unittest.mock import patch

from clouds import Amazon, Azure, Cloud, Google, GoogleS3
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
# No test may look for the metadata service of a real cloud.
NO_METADATA = {"AWS_EC2_METADATA_DISABLED": "true", "AZURE_TOKEN_CREDENTIALS": "WorkloadIdentityCredential",
               "GCE_METADATA_HOST": "127.0.0.1:9"}
PROGRAM = Path(mkdtemp()) / "redis-hive"
REFUSE = """table inet new_pod {
    chain output { type filter hook output priority 0; tcp dport { 6379, 6391 } reject; }
}"""
TIMEOUT = 120
HIVE_URL = "http://redis-hive-peers:6391"
# The script has one exit code, so its errors are told apart by the pages, values and files that they name.
NO_KEYS = "restore.md#after-a-flushall"


def run(*command: str | Path, **options) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT, **options).stdout


def setUpModule() -> None:
    run(shutil.which("busybox"), "--install", "-s", IMAGE)
    (IMAGE / "rclone").symlink_to(shutil.which("rclone"))
    run(os.environ["HIVE_BIN"], "object-storage", "install", PROGRAM)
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


def identity(way: str, url: str, token: str) -> dict[str, str]:
    """The variables that the chart and the cloud give to a pod whose ServiceAccount has this token."""
    file = str(directory({"token": token.encode()}) / "token")
    Path(f"{file}.json").write_text(json.dumps({
        "type": "external_account", "audience": "pool", "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": f"{url}/token", "credential_source": {"file": file}}))
    return {ENDPOINT: url, "WORKLOAD_IDENTITY": "true"} | {
        "irsa": {"AWS_ROLE_ARN": "arn:aws:iam::111122223333:role/backups", "AWS_WEB_IDENTITY_TOKEN_FILE": file,
                 "AWS_ENDPOINT_URL_STS": url},
        "pod-identity": {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}/agent",
                         "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": file},
        "gcs": {"RCLONE_CONFIG_STORE_TYPE": way, "GOOGLE_APPLICATION_CREDENTIALS": f"{file}.json"},
        "azureblob": {"RCLONE_CONFIG_STORE_TYPE": way, "AZURE_CLIENT_ID": "client", "AZURE_TENANT_ID": "tenant",
                      "AZURE_FEDERATED_TOKEN_FILE": file, "AZURE_AUTHORITY_HOST": url,
                      "RCLONE_CONFIG_STORE_DISABLE_INSTANCE_DISCOVERY": "true", "CA_CERT": (S3 / "s3.crt").read_text()},
    }[way]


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
                    "DATA_DIR": directory({}), "PEERS_URL": "http://127.0.0.1:6391", "RETRY_SECONDS": "0"}
        if not (work / ".redis-hive").exists():
            (work / ".redis-hive").symlink_to(PROGRAM)
        result = subprocess.run(["sh", SCRIPT, action], env=ACCESS | NO_METADATA | defaults | variables, text=True,
                                timeout=TIMEOUT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.assertEqual(result.returncode, 1 if error else 0, result.stdout)
        self.assertRegex(result.stdout, rf"(?s:{error}).*$")
        return result.stdout

    def upload(self, files: dict[str, bytes] | Path | None = None, **variables: str) -> str:
        """Returns the name of the new backup, once the next one would get another name."""
        work = files if isinstance(files, Path) else directory(files or {"dump.rdb": WITH_KEYS})
        self.log = self.script("upload", work, **variables)
        name = re.findall(r"backup-\d+T\d+Z", self.log)[0]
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
            with Hive(*flags, f"--restore-from={work}", "--expected-backup=old", has_volumes=has_volumes) as hive:
                self.assertEqual(hive.master().status()["restore"]["state"], "loaded")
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

    def test_a_hive_that_skipped_the_download_says_so_and_waits_for_it_after_a_loss(self) -> None:
        with Hive(*DURABLE) as hive:
            client, work = connect(*hive.endpoint), directory({})
            client.set("order", "saved")
            wait_until("both replicas have the key", lambda: client.wait(2, 1000) == 2)
            self.assertTrue(hive.succeeds("backup", f"{work}/dump.rdb"))
            self.upload(work)
            for pod in hive.pods:
                self.script("download", work := directory({}), PEERS_URL=HIVE_URL)
                pod.environment |= {"HIVE_RESTORE_FROM": str(work), "HIVE_EXPECTED_BACKUP": "shop/cache"}
                hive.replace(pod)
                wait_until("the new pod reports no problem", lambda: hive.succeeds("status", pod=pod))
            restore = pod.status()["restore"]
            self.assertEqual(restore["state"], "not-loaded")
            self.assertIn(restore["text"], " ".join(run(PROGRAM, "status", "--http", pod.ip).split()))
            for pod in hive.pods:
                pod.redis.kill()
                pod.redis.wait()
            for pod in hive.pods:
                hive.start_redis(pod)
            wait_until("the hive waits", lambda: '"backup-not-downloaded"' in (pod.get("/status") or ""))
            self.assertEqual(pod.status()["restore"]["state"], "waiting")
            pod.stop()
            self.script("download", work, PEERS_URL=HIVE_URL)
            hive.start(pod)
            hive.wait_until_healthy()
            self.assertEqual(connect(*hive.endpoint).get("order"), b"saved")
            self.assertEqual(pod.status()["restore"]["state"], "loaded")

    def test_a_hive_that_is_loading_its_volumes_does_not_ask_for_the_backup(self) -> None:
        def codes() -> set[str]:
            return {it["code"] for pod in hive.pods for it in pod.status().get("diagnosis", [])}

        with Hive(*DURABLE, has_volumes=True) as hive:
            for number in range(40):
                connect(*hive.endpoint).set(f"order:{number}", bytes(4096))
            for pod in hive.pods:
                pod.kill()
                pod.environment |= {"HIVE_RESTORE_FROM": str(directory({})), "HIVE_EXPECTED_BACKUP": "shop/cache"}
            for pod in hive.pods[1:]:
                pod.environment["REDIS_CONF_DIR"] = str(directory({"redis.conf": b"key-load-delay 50000\n"}))
            # This pod has a new volume, so its Redis answers at once.
            shutil.rmtree(hive.pods[0].data)
            hive.pods[0].data.mkdir()
            hive.launch(*hive.pods)
            seen: set[str] = set()
            wait_until("there is a master", lambda: seen.update(codes()) or hive.pods[0].status().get("master"))
            self.assertNotIn("backup-not-downloaded", seen)
            self.assertEqual(connect(*hive.addresses()[0]).dbsize(), 40)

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
                # From Redis 8.10 on, the field names of such a hash precede all databases in the file.
                if client.config_get("hash-min-template-entries"):
                    client.config_set("hash-min-template-entries", 1)
                client.hset("a", mapping={"name": "", "city": ""})
                client.expire("a", 1000)
                client.move("a", 9)
                client.save()
                self.assertEqual(files_of(self.upload(work, KEEP_LARGEST="false")), self.stored())

    def test_data_of_a_module_is_no_key(self) -> None:
        # The module's id, and then a number, a float, a double and a string.
        module = b"\xf7\x81" + b"\xfe" * 8 + b"\x02\x02\x03" + bytes(4) + b"\x04" + bytes(8) + b"\x05\x02\xfe\x00\x00"
        empty, full = ({"dump.rdb": file[:9] + module + file[9:]} for file in (WITHOUT_KEYS, WITH_KEYS))
        self.put(files_of(*OLD))
        self.script("upload", directory(empty), NO_KEYS)
        self.assertEqual(files_of(self.upload(full)), self.stored())

    def test_one_backup_from_before_a_loss_is_spared_unless_that_is_switched_off(self) -> None:
        one_key = b"REDIS0011\xfe\x00\x00\x01k\x01v\xff" + bytes(8)
        for good, bad in ((None, {"dump.rdb": one_key}), (SHARDS, SHARDS | {"new/shard-1-of-3.rdb": WITHOUT_KEYS})):
            names = [self.upload(files, KEEP="2") for files in (good, good, bad, bad, bad)]
            self.assertEqual({Path(file).parent.name for file in self.stored()}, {names[1], *names[3:]})
            self.assertIn(names[1], self.log)
            last = self.upload(bad, KEEP_LARGEST="false")
            self.assertEqual({Path(file).parent.name for file in self.stored()}, {last})

    def test_an_unknown_format_is_stored(self) -> None:
        self.assertEqual(files_of(self.upload({"dump.rdb": b"REDIS0099\xe0\xff" + bytes(8)})), self.stored())

    def test_backups_of_version_0_4_0_are_downloaded_whole_and_pruned(self) -> None:
        released = run("git", "-C", ROOT, "show", f"5c09dc77:{SCRIPT.relative_to(ROOT)}")
        for files, shard, name in (({"dump.rdb": WITH_KEYS}, "", "dump.rdb"), (SHARDS, "2", "new/shard-2-of-3.rdb")):
            with patch(f"{__name__}.SCRIPT", directory({"script": released.encode()}) / "script"):
                self.upload(files)
            self.assertIn(files[name], self.download(SHARD=shard).values())
            self.assertEqual({self.upload(files)}, {Path(file).parent.name for file in self.stored()})

    def round_trip(self, cloud: Cloud, writer: dict[str, str], reader: dict[str, str]) -> None:
        large = WITH_KEYS + os.urandom(6 << 20)
        self.upload(**writer)
        name = self.upload({"dump.rdb": large}, RCLONE_CONFIG_STORE_UPLOAD_CUTOFF="5M", **writer)
        self.assertEqual(set(cloud.objects), files_of(name, folder=self.folder))
        self.assertTrue(self.download(**reader) == {f"{name}.rdb": large})
        cloud.damaged = ".rdb"
        self.script("upload", directory({"dump.rdb": WITH_KEYS}), self.folder, **writer)
        self.assertEqual([it for it in cloud.objects if it.endswith("SUMS")], [f"{self.folder}/{name}/SHA256SUMS"])

    def test_buckets_with_kms_and_at_google_get_a_verified_backup(self) -> None:
        for api, default_of_rclone, error in (
            (Amazon, {"RCLONE_IGNORE_CHECKSUM": "false"}, "corrupted on transfer.*ERROR"),
            (GoogleS3, {"RCLONE_CONFIG_STORE_SIGN_ACCEPT_ENCODING": "true"}, "SignatureDoesNotMatch.*my-s3"),
        ):
            with self.subTest(api.__name__):
                cloud = Cloud(api)
                access = {ENDPOINT: cloud.url, KEY: "cloud-writer"}
                # The mock has the fault, and a key of the Secret overrides the script.
                self.script("upload", directory({"dump.rdb": WITH_KEYS}), error, **access, **default_of_rclone)
                self.round_trip(cloud, access, access)
                cloud.damaged = "SHA256SUMS"
                self.script("upload", directory({"dump.rdb": WITH_KEYS}), "verify other", FOLDER="other", **access)

    def test_the_token_of_a_service_account_replaces_the_key_in_each_cloud(self) -> None:
        for way, api in (("irsa", Amazon), ("pod-identity", Amazon), ("gcs", Google), ("azureblob", Azure)):
            with self.subTest(way):
                cloud = Cloud(api, S3 if api is Azure else None)
                writer, reader, other = (identity(way, cloud.url, f"pod-{it}") for it in ("writer", "reader", "other"))
                self.script("upload", directory(SHARDS), "denies access.*bucket-access.md", **reader)
                self.download("no token.*bucket-access.md", **other)
                self.download("workloadIdentity", **writer | {"WORKLOAD_IDENTITY": "false", KEY: ""})
                self.round_trip(cloud, writer, reader)

    def test_refused_connections_to_the_bucket_are_tried_again(self) -> None:
        objects: dict[str, bytes] = {}
        for port, action in enumerate(("upload", "download"), 9001):
            work = directory({"dump.rdb": WITH_KEYS})
            # rclone's own attempts are over when this file appears.
            wrapper = f'#!/bin/sh\n{IMAGE}/rclone "$@" || {{ touch {work}/refused; exit 1; }}\n'
            path = directory({"rclone": wrapper.encode(), ".redis-hive": b"#!/bin/sh\necho false\n"})
            run("chmod", "-R", "+x", path)
            if action == "download":
                # The wait for other pods has a test of its own.
                shutil.copy(path / ".redis-hive", work)
            variables = {ENDPOINT: f"http://127.0.0.1:{port}", KEY: "cloud-writer", "PATH": f"{path}:{IMAGE}"}
            with ThreadPoolExecutor() as executor:
                result = executor.submit(self.script, action, work, RETRY_SECONDS="", **variables)
                wait_until("rclone has given up", (work / "refused").exists)
                Cloud(Amazon, port=port, objects=objects)
                result.result()
        self.assertEqual([file.read_bytes() for file in work.glob("backup-*.rdb")], [WITH_KEYS])

    def test_refused_connections_to_the_sidecars_are_tried_again(self) -> None:
        work = directory({})
        commands = {partial(Hive, *PATIENT): ["backup", work / "dump.rdb"], Cluster: ["cluster", "backup", work]}
        for kind, command in commands.items():
            with kind() as pods, ThreadPoolExecutor() as executor:
                peers = f"{pods.name}-peers"
                run("nft", "-f", "-", input=REFUSE)
                try:
                    results = [
                        executor.submit(run, PROGRAM, *command,
                                        env=pods.environment | {"HIVE_HTTP": peers, "HIVE_RETRY_FOR": "30s"}),
                        executor.submit(self.download, PEERS_URL=peers, RETRY_SECONDS="", **{KEY: ""}),
                    ]
                    # This is longer than the cluster's backup waits for a silent master.
                    self.assertFalse(wait(results, timeout=7).done)
                finally:
                    run("nft", "delete table inet new_pod")
                self.assertEqual([bool(it.result()) for it in results], [True, False], "a backup, and no download")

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
        self.download("RELEASE_FULLNAME.*cache/", FOLDER=f"{self.prefix}/shop/parent")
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
