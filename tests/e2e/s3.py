"""A real S3 server: MinIO from conda-forge."""

import re
import subprocess
from pathlib import Path

from cluster import ROOT, Process, eventually, fetch, free_ports

USER, PASSWORD = "tester", "not-a-secret"
SERVER_ENV = {
    "MINIO_ROOT_USER": USER,
    "MINIO_ROOT_PASSWORD": PASSWORD,
    "MINIO_UPDATE": "off",
    "MINIO_BROWSER": "off",
}
CURL = f"curl -sSf -m 30 --aws-sigv4 aws:amz:us-east-1:s3 -u {USER}:{PASSWORD} -H x-amz-content-sha256:UNSIGNED-PAYLOAD"


def server_command(address):
    install = [ROOT / ".ci/conda", "minio", "minio-server=2025.01.20.14.49.07"]
    minio = Path(subprocess.check_output(install, text=True).strip(), "minio")
    return [str(minio), "server", "--certs-dir", "s3-certs", "--address", address, "s3"]


def client_env(url):
    return {
        "AWS_ENDPOINT_URL": url,
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": USER,
        "AWS_SECRET_ACCESS_KEY": PASSWORD,
    }


class Server(Process):
    def __init__(self, directory):
        self.port = free_ports(1)[0]
        self.url = f"http://127.0.0.1:{self.port}"
        self.env = client_env(self.url)
        env = SERVER_ENV | {"HOME": str(directory)}
        super().__init__(server_command(f"127.0.0.1:{self.port}"), directory / "s3.log", env)

    def wait_until_ready(self):
        eventually("S3 is ready", lambda: fetch(f"{self.url}/minio/health/cluster")[0] == 200)

    def get(self, path):
        return subprocess.check_output([*CURL.split(), f"{self.url}/{path}"])

    def put(self, path, body=b"", headers=()):
        command = [*CURL.split(), "-X", "PUT", "--data-binary", "@-", f"{self.url}/{path}"]
        command += [f"-H{header}" for header in headers]
        subprocess.run(command, input=body, check=True)

    def keys(self, bucket):
        return re.findall(r"<Key>(.*?)</Key>", self.get(bucket).decode())
