"""SeaweedFS as a backup target that can lose power. It runs on the machines' gateway address."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import json
import os
import subprocess
from pathlib import Path

from cluster import Cluster

ACCESS_KEY = "bench"
SECRET_KEY = "a key for the benchmark"
ENVIRONMENT = {
    "RESTIC_PASSWORD": "a password",
    "AWS_ACCESS_KEY_ID": ACCESS_KEY,
    "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
}
# Each part also has a gRPC port, 10000 higher. Sockets in /tmp are named after the ports, so two
# runs need different ports, even in separate network namespaces.
FIRST_PORT = 10000 + os.getpid() % 2000 * 4
PORTS = {part: FIRST_PORT + n for n, part in enumerate(("s3", "master", "volume", "filer"))}


class S3:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.address = cluster.machine(cluster.names[0])["address"].rpartition(".")[0] + ".1"
        self.bucket = f"http://{self.address}:{PORTS['s3']}/backups"
        self.url = f"s3:{self.bucket}/cluster"
        self.directory: Path = cluster.dir.parent / "s3"

    def __enter__(self) -> "S3":
        self.directory.mkdir()
        keys = {"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}
        user = {"name": "bench", "credentials": [keys], "actions": ["Admin"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [user]}))
        self.start()
        try:
            self.cluster.wait_until(lambda: self.put("", ""), "the bucket exists", pause=0.5)
            # For a while after its start, the server only stores the first object.
            self.cluster.wait_until(
                lambda: self.put("/a", "a") and self.put("/b", "b"), "S3 stores data", pause=0.5
            )
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        for port in PORTS.values():
            for socket in Path("/tmp").glob(f"seaweedfs-*-[12]{port % 10000:04}.sock"):
                socket.unlink()

    def start(self) -> None:
        command = [
            "weed",
            "server",
            "-s3",
            "-s3.port.iceberg=0",
            "-master.telemetry=false",
            "-master.peers=none",
        ]
        command += ["-master.volumeSizeLimitMB=1024", "-volume.max=32", "-volume.minFreeSpace=0"]
        command += [
            f"-ip={self.address}",
            f"-dir={self.directory}",
            f"-s3.config={self.directory}/s3.json",
        ]
        command += [f"-{part}.port={port}" for part, port in PORTS.items()]
        self.process = subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def put(self, path: str, content: str) -> bool:
        command = [
            "curl",
            "--silent",
            "--fail",
            "--max-time",
            "2",
            "--noproxy",
            "*",
            "--request",
            "PUT",
        ]
        command += ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ACCESS_KEY}:{SECRET_KEY}"]
        command += [
            "--header",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            "--header",
            "Content-Type: text/plain",
        ]
        command += ["--data-binary", content, self.bucket + path]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0
