"""`run --secure`: bitacora and etcd with TLS on every connection, and with authentication.

The nodes authenticate each other with certificates. The load generator sends a token that may read
and write only its own keys.
"""

import json
import subprocess
from base64 import b64encode

from systems import Bitacora, Etcd, http, wait_for

# Of the keys in load/src/closed_loop.rs.
KEY_PREFIX = "key-"
AFTER_KEY_PREFIX = "key."


def output(*command):
    arguments = [str(argument) for argument in command]
    return subprocess.run(arguments, capture_output=True, text=True, check=True).stdout.strip()


class SecureBitacora(Bitacora):
    scheme = "https"

    def __init__(self, command, directory):
        super().__init__(command, directory)
        self.directory.mkdir(parents=True)
        secret = self.directory / "cluster.secret"
        self.ca_file = self.directory / "ca.pem"
        output(*command, "secret", "new", "--file", secret)
        self.ca_file.write_text(output(*command, "secret", "ca", secret))
        self.admin_token = output(*command, "secret", "admin-token", secret)
        self.options = ("--cluster-secret-file", secret)
        self.token = None

    def http(self, method, port, path, body=None):
        return http(method, port, path, body, self.ca_file, f"Bearer {self.admin_token}")

    def prepare(self):
        token = {"name": "load", "read": [KEY_PREFIX], "write": [KEY_PREFIX]}
        created = self.http("POST", self.leader(), "/v1/tokens", token)
        self.token = json.loads(created)["token"]

    def load_options(self):
        return ["--ca-file", self.ca_file, "--token", self.token]


class SecureEtcd(Etcd):
    """With etcd's default, simple tokens. They end with a restart, so each use asks for one."""

    scheme = "https"

    def __init__(self, command, directory):
        super().__init__(command, directory)
        self.directory.mkdir(parents=True)
        self.ca_file = self.create_certificate("ca")
        self.certificate = self.create_certificate(
            "node",
            *("-CA", self.ca_file, "-CAkey", self.ca_file.with_suffix(".key")),
            *("-addext", "subjectAltName=IP:127.0.0.1"),
            *("-addext", "basicConstraints=CA:FALSE"),
        )
        self.requires_token = False

    def create_certificate(self, name, *options):
        """Returns its file. Its key is beside it."""
        file = self.directory / f"{name}.pem"
        key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc")
        files = ("-out", file, "-keyout", file.with_suffix(".key"))
        output("openssl", "req", "-x509", "-subj", f"/CN={name}", *key, *files, *options)
        return file

    def arguments(self, node):
        key = self.certificate.with_suffix(".key")
        return [
            *super().arguments(node),
            *("--cert-file", self.certificate, "--key-file", key),
            *("--peer-cert-file", self.certificate, "--peer-key-file", key),
            *("--peer-trusted-ca-file", self.ca_file, "--peer-client-cert-auth"),
        ]

    def authenticate(self, port, name):
        user = {"name": name, "password": name}
        return json.loads(http("POST", port, "/v3/auth/authenticate", user, self.ca_file))["token"]

    def http(self, method, port, path, body=None):
        token = self.authenticate(port, "root") if self.requires_token else None
        return http(method, port, path, body, self.ca_file, token)

    def prepare(self):
        leader = self.leader()

        def call(method, **request):
            self.http("POST", leader, f"/v3/auth/{method}", request)

        for name in ("root", "load"):
            call("role/add", name=name)
            call("user/add", name=name, password=name)
            call("user/grant", user=name, role=name)
        keys = {
            "key": b64encode(KEY_PREFIX.encode()).decode(),
            "range_end": b64encode(AFTER_KEY_PREFIX.encode()).decode(),
        }
        call("role/grant", name="load", perm={"permType": "READWRITE", **keys})
        call("enable")
        self.requires_token = True

    def load_options(self):
        token = wait_for("a token of etcd", lambda: self.authenticate(self.ports[0], "load"))
        return ["--ca-file", self.ca_file, "--token", token]


SYSTEMS = {system.name: system for system in (SecureBitacora, SecureEtcd)}
