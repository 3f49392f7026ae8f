"""A DNS probe. `dns_probe.py SERVER NAME` prints the first A record for NAME, or the reason why there is none."""

import secrets
import socket
import struct
import sys

_TIMEOUT_S = 3.0


def encode_query(name: str, query_id: int) -> bytes:
    """Encode a DNS query for the A record of `name` (RFC 1035)."""
    labels = b"".join(bytes([len(part)]) + part.encode() for part in name.split("."))
    return struct.pack("!6H", query_id, 0x0100, 1, 0, 0, 0) + labels + b"\0" + struct.pack("!2H", 1, 1)


def parse_address(response: bytes, query: bytes) -> str | None:
    """Return the first IPv4 address in a response, or None. The answer section follows a copy of the query."""
    count = struct.unpack("!H", response[6:8])[0]
    if response[3] & 0x0F or count == 0:
        return None
    offset = len(query)
    for _ in range(count):
        offset += 2 if response[offset] >= 0xC0 else response.index(b"\0", offset) - offset + 1
        record_type, _, _, length = struct.unpack("!2HIH", response[offset : offset + 10])
        offset += 10
        if record_type == 1:
            return socket.inet_ntoa(response[offset : offset + 4])
        offset += length
    return None


def main() -> None:
    server, name = sys.argv[1:]
    query = encode_query(name, secrets.randbits(16))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.settimeout(_TIMEOUT_S)
        try:
            udp.connect((server, 53))
            udp.send(query)
            response = udp.recv(4096)
        except OSError as error:
            sys.exit(f"no response from {server}: {error}")
    print(parse_address(response, query) or f"{server} has no A record for {name}")


if __name__ == "__main__":
    main()
