"""The server's address and the TLS settings."""

import ipaddress
import os
import ssl
from pathlib import Path
from urllib.parse import urlsplit

import grpc

from ._arguments import text
from ._errors import QueueBoxError, invalid

File = str | os.PathLike[str] | None


class Endpoint:
    def __init__(
        self, address: str | None, tls: bool | None, ca_file: File, cert_file: File, key_file: File
    ) -> None:
        source = "address" if address else "QUEUEBOX_SERVER"
        host, port = _parse(source, text(source, address or os.getenv(source) or "127.0.0.1"))

        files = {"ca_file": ca_file, "key_file": key_file, "cert_file": cert_file}
        variables = ("QUEUEBOX_CA_CERT", "QUEUEBOX_CLIENT_KEY", "QUEUEBOX_CLIENT_CERT")
        # The name and path of each file. An explicit tls=False overrides the environment.
        ca, key, cert = (
            (v, os.getenv(v)) if not path and tls is not False and os.getenv(v) else (name, path)
            for (name, path), v in zip(files.items(), variables, strict=True)
        )

        if tls is None and not (ca_file or cert_file):
            tls = True if _flag("QUEUEBOX_SERVER_TLS") or ca[1] or cert[1] else None
            if _flag("QUEUEBOX_SERVER_PLAINTEXT"):
                if tls:
                    raise invalid("QUEUEBOX_SERVER_PLAINTEXT", "conflicts with the TLS variables")
                tls = False

        ca_file, key_file, cert_file = ca[1], key[1], cert[1]
        self.guessed_tls = tls is None and not (ca_file or cert_file or _is_loopback(host))
        self.address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self._loopback = _is_loopback(host)

        if bool(cert_file) != bool(key_file):
            raise invalid(
                "key_file" if cert_file else "cert_file",
                f"is required with {(cert if cert_file else key)[0]}",
            )
        if tls is False and (ca_file or cert_file):
            raise invalid("tls", "must not be False if ca_file or cert_file is set")

        self.tls = bool(ca_file or cert_file or not self._loopback) if tls is None else tls
        if self.tls and not ca_file:
            # Prefer the system's CAs to the list that is bundled with grpcio.
            ca_file = ssl.get_default_verify_paths().cafile

        self.has_certificate = bool(cert_file)
        self._files = (ca[0], ca_file), key, cert
        self._pem = [_read(*file) for file in self._files]

    def reload(self) -> bool:
        """Reads the TLS files for the next channel, and reports whether they have changed.

        The previous contents stay while a file is unusable, as in the middle of its replacement.
        """
        try:
            pem = [_read(*file) for file in self._files]
            if pem == self._pem:
                return False
            _check_files(*(path for _, path in self._files))
        except (QueueBoxError, OSError):
            return False
        self._pem = pem
        return True

    def open(self, user_agent: str) -> grpc.Channel:
        # See "Configure the channel" in docs/internals/write-a-client.md.
        options = [
            ("grpc.primary_user_agent", user_agent),
            ("grpc.max_receive_message_length", 36 << 20),
            ("grpc.initial_reconnect_backoff_ms", 100),
            ("grpc.min_reconnect_backoff_ms", 4000),  # This is the timeout of a connection.
            ("grpc.max_reconnect_backoff_ms", 1000),
            ("grpc.dns_min_time_between_resolutions_ms", 1000),
            ("grpc.keepalive_time_ms", 10_000),
            ("grpc.keepalive_timeout_ms", 5000),
            ("grpc.http2.ping_timeout_ms", 5000),  # Current grpcio would wait a minute.
            ("grpc.http2.max_pings_without_data", 0),
            ("grpc.use_local_subchannel_pool", 1),
            # grpcio would otherwise send plaintext loopback traffic to the host in http_proxy.
            ("grpc.enable_http_proxy", int(not self._loopback)),
        ]

        if self.tls:
            return grpc.secure_channel(
                self.address, grpc.ssl_channel_credentials(*self._pem), options
            )
        return grpc.insecure_channel(self.address, options)


def _flag(variable: str) -> bool:
    value = os.getenv(variable, "").lower()
    if value not in ("", "0", "false", "no", "1", "true", "yes"):
        raise invalid(variable, f"must be true or false, not {value!r}")
    return value in ("1", "true", "yes")


def _parse(field: str, address: str) -> tuple[str, int]:
    try:
        parts = urlsplit(f"//{address}")
        if parts.hostname and parts.netloc == address and "@" not in address:
            return parts.hostname, parts.port or 7420
    except ValueError:
        pass
    raise invalid(field, f"must be HOST, HOST:PORT or [IPV6]:PORT, not {address!r}")


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _read(field: str, path: File) -> bytes | None:
    if not path:
        return None
    try:
        content = Path(path).read_bytes()
    except (OSError, TypeError) as error:
        raise invalid(field, f"cannot be read: {error}") from None
    if b"-----BEGIN " not in content:
        raise invalid(field, f"must be a PEM file, but {path} is not")
    return content


def _check_files(ca_file: File, key_file: File, cert_file: File) -> None:
    """Raises OSError for a truncated file or a mismatched key, which gRPC would accept."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca_file:
        context.load_verify_locations(ca_file)
    if cert_file:
        context.load_cert_chain(cert_file, key_file, password="")  # None could prompt for one.
