"""A DNS probe. `dns_probe.py SERVER NAME` prints NAME's first address in SERVER's family, or why there is none."""

import secrets
import socket
import struct
import sys
from ipaddress import ip_address

_TIMEOUT_S = 3.0
_RECORD_TYPES = {socket.AF_INET: 1, socket.AF_INET6: 28}


def encode_query(name: str, query_id: int, family: socket.AddressFamily = socket.AF_INET) -> bytes:
    """Encode a DNS query for the A or AAAA record of `name` (RFC 1035, RFC 3596)."""
    labels = b"".join(bytes([len(part)]) + part.encode() for part in name.split("."))
    return (
        struct.pack("!6H", query_id, 0x0100, 1, 0, 0, 0) + labels + b"\0" + struct.pack("!2H", _RECORD_TYPES[family], 1)
    )


def parse_address(response: bytes, query: bytes) -> str | None:
    """Return the first IP address in a response, or None. The answer section follows a copy of the query."""
    count = struct.unpack("!H", response[6:8])[0]
    if response[3] & 0x0F or count == 0:
        return None
    offset = len(query)
    for _ in range(count):
        offset += 2 if response[offset] >= 0xC0 else response.index(b"\0", offset) - offset + 1
        record_type, _, _, length = struct.unpack("!2HIH", response[offset : offset + 10])
        offset += 10
        if record_type in _RECORD_TYPES.values():
            return str(ip_address(response[offset : offset + length]))
        offset += length
    return None


def main() -> None:
    server, name = sys.argv[1:]
    family = socket.AF_INET6 if ":" in server else socket.AF_INET
    query = encode_query(name, secrets.randbits(16), family)
    with socket.socket(family, socket.SOCK_DGRAM) as udp:
        udp.settimeout(_TIMEOUT_S)
        try:
            udp.connect((server, 53))
            udp.send(query)
            response = udp.recv(4096)
        except OSError as error:
            sys.exit(f"no response from {server}: {error}")
    print(parse_address(response, query) or f"{server} has no address for {name}")


if __name__ == "__main__":
    main()
