"""Adds what the mock Kafka cluster lacks: mutual TLS, SASL PLAIN, outages and lost acknowledgements."""

import socket
import ssl
import struct
import threading
from contextlib import suppress
from io import BufferedIOBase

from connectors.servers import Kafka, Sandbox

PRODUCE, METADATA, FIND_COORDINATOR = 0, 3, 10
SASL_HANDSHAKE, API_VERSIONS, SASL_AUTHENTICATE = 17, 18, 36
AUTHENTICATION_FAILED = 58


def read_frame(stream: BufferedIOBase) -> bytes:
    return stream.read(struct.unpack(">i", stream.read(4))[0])


def frame(body: bytes) -> bytes:
    return struct.pack(">i", len(body)) + body


class Gateway:
    def __init__(self, sandbox: Sandbox, kafka: Kafka) -> None:
        self.kafka = kafka
        self.down = False
        self.fail_after_write = False
        create = (
            "openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -out cert.pem -subj /CN=kafka "
            "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
        )
        assert sandbox.spawn(*create.split(), log="openssl.log").wait() == 0
        cert, key = sandbox.folder / "cert.pem", sandbox.folder / "key.pem"
        self.tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=cert)
        self.tls.load_cert_chain(cert, key)
        self.tls.verify_mode = ssl.CERT_REQUIRED
        self.listener = sandbox.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.port = self.listener.getsockname()[1]
        self.settings: dict[str, object] = {
            "kafka.brokers": f"127.0.0.1:{self.port}",
            "kafka.tls_ca": cert,
            "kafka.tls_cert": cert,
            "kafka.tls_key": key,
            "kafka.sasl": "plain",
            "kafka.username": "flags",
            "kafka.password": "hunter2",
        }
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=self.listener.accept()[:1], daemon=True).start()

    def serve(self, plain: socket.socket) -> None:
        with (
            suppress(OSError, struct.error),
            self.tls.wrap_socket(plain, server_side=True) as client,
            socket.create_connection(("127.0.0.1", self.kafka.port)) as broker,
            client.makefile("rb") as requests,
            broker.makefile("rb") as responses,
        ):
            authenticated = False
            while (request := read_frame(requests)) and not self.down:
                api, version, correlation = struct.unpack_from(">hhi", request)
                if api == SASL_HANDSHAKE:
                    response = struct.pack(">ihih5s", correlation, 0, 1, 5, b"PLAIN")
                elif api == SASL_AUTHENTICATE:
                    authenticated = request.endswith(b"\0flags\0hunter2")
                    response = struct.pack(
                        ">ihhi",
                        correlation,
                        0 if authenticated else AUTHENTICATION_FAILED,
                        -1,
                        0,
                    )
                elif authenticated or api == API_VERSIONS:
                    broker.sendall(frame(request))
                    response = self.rewrite(api, version, read_frame(responses))
                else:
                    return
                if api == PRODUCE and self.fail_after_write:
                    self.down, self.fail_after_write = True, False
                    return
                client.sendall(frame(response))

    def rewrite(self, api: int, version: int, response: bytes) -> bytes:
        if api in (METADATA, FIND_COORDINATOR):
            host = b"127.0.0.1"
            return response.replace(
                host + struct.pack(">i", self.kafka.port),
                host + struct.pack(">i", self.port),
            )
        if api == API_VERSIONS and version < 3:
            count = struct.unpack_from(">i", response, 6)[0]
            added = struct.pack(">i6h", count + 2, SASL_HANDSHAKE, 0, 1, SASL_AUTHENTICATE, 0, 0)
            return response[:6] + added + response[10:]
        return response
