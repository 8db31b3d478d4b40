import shutil
import sqlite3
import subprocess
import time
from contextlib import closing

from conftest import serve

from queuebox import Client, QueueSettings


def self_signed(path):
    """Writes a server's certificate and key, and returns their paths."""
    cert, key = path.with_suffix(".crt"), path.with_suffix(".key")
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=queuebox"]
    command += ["-addext", "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key]
    subprocess.run(command, check=True)
    return cert, key


def test_producer_without_other_calls_declares_with_a_replaced_ca_file(tmp_path):
    ca_file, _ = self_signed(tmp_path / "old")
    cert, key = self_signed(tmp_path / "new")
    database = tmp_path / "queuebox.db"
    with (
        serve(f"sqlite://{database}", f"--tls-cert={cert}", f"--tls-key={key}") as address,
        Client(address, ca_file=ca_file, timeout=60) as producer,
        Client(address, ca_file=cert, timeout=60) as observer,
        closing(sqlite3.connect(database, timeout=60, isolation_level=None)) as connection,
    ):
        shutil.copy(cert, ca_file)
        producer.queue("q", settings=QueueSettings(max_attempts=3)).enqueue_in(connection, 1)

        queue = observer.queue("q")
        deadline = time.monotonic() + 60
        while queue.claim(wait=60)[0].max_attempts != 3:
            assert time.monotonic() < deadline, "the settings were not declared"
            time.sleep(0.1)
            queue.enqueue(2)
