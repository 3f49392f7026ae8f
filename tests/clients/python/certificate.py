"""A program that logs in with the connection Secret in a folder, writes a key, and prints its user."""

import sys
from pathlib import Path

import valkey

secret = Path(sys.argv[1])
client = valkey.Valkey(
    (secret / "host").read_text(),
    int((secret / "port").read_text()),
    ssl=True,
    ssl_check_hostname=True,
    ssl_ca_certs=str(secret / "ca.crt"),
    ssl_certfile=str(secret / "tls.crt"),
    ssl_keyfile=str(secret / "tls.key"),
)
sys.stdout.write(f"{'OK' if client.set('key', 'value') else 'failed'} {client.acl_whoami()}\n")
