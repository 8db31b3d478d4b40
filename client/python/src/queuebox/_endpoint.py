"""The server's address and the TLS settings."""

import ipaddress
import os
import ssl
from pathlib import Path
from urllib.parse import urlsplit

import grpc

from ._arguments import text
from ._errors import invalid

File = str | os.PathLike[str] | None


class Endpoint:
    def __init__(
        self, address: str | None, tls: bool | None, ca_file: File, cert_file: File, key_file: File
    ) -> None:
        host, port = _parse(text("address", address or os.getenv("QUEUEBOX_SERVER") or "127.0.0.1"))
        self.address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self._loopback = _is_loopback(host)
        if bool(cert_file) != bool(key_file):
            raise invalid(
                "key_file" if cert_file else "cert_file", "is required for a client certificate"
            )
        if tls is False and (ca_file or cert_file):
            raise invalid("tls", "must not be False if ca_file or cert_file is set")
        self.tls = bool(ca_file or cert_file or not self._loopback) if tls is None else tls
        if self.tls and not ca_file:
            # Prefer the system's CAs to the list that is bundled with grpcio.
            ca_file = ssl.get_default_verify_paths().cafile
        self._pem = (
            _read("ca_file", ca_file),
            _read("key_file", key_file),
            _read("cert_file", cert_file),
        )

    def open(self, user_agent: str) -> grpc.Channel:
        # See "Configure the channel" in docs/guides/write-a-client.md.
        options = [
            ("grpc.primary_user_agent", user_agent),
            ("grpc.max_receive_message_length", 36 << 20),
            ("grpc.initial_reconnect_backoff_ms", 100),
            ("grpc.max_reconnect_backoff_ms", 1000),
            ("grpc.dns_min_time_between_resolutions_ms", 1000),
            ("grpc.keepalive_time_ms", 30_000),
            ("grpc.keepalive_timeout_ms", 10_000),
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


def _parse(address: str) -> tuple[str, int]:
    try:
        parts = urlsplit(f"//{address}")
        if parts.hostname and parts.netloc == address and "@" not in address:
            return parts.hostname, parts.port or 7420
    except ValueError:
        pass
    raise invalid("address", f"must be HOST, HOST:PORT or [IPV6]:PORT, not {address!r}")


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
