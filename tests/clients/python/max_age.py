"""A program that prints the connection ID of 30 commands in 3 s. Arguments: host, port, maximum age in seconds."""

import os
import sys
import time

import valkey


# begin valkey-py-max-age
def connect_for_reads(secret: dict[str, str], host: str, max_age_s: float) -> valkey.Valkey:
    class ExpiringConnection(valkey.Connection):
        expires_at = 0.0

        def connect(self) -> None:  # The pool calls this whenever it hands out the connection.
            if time.monotonic() > self.expires_at:
                self.disconnect()
                self.expires_at = time.monotonic() + max_age_s
            super().connect()

    credentials = {"username": secret["username"], "password": secret["password"]}
    pool = valkey.ConnectionPool(ExpiringConnection, host=host, port=int(secret["port"]), **credentials)
    return valkey.Valkey(connection_pool=pool)
    # end


address, port, seconds = sys.argv[1:]
client = connect_for_reads(
    {"port": port, "username": "default", "password": os.environ["PASSWORD"]}, address, float(seconds)
)
for _ in range(30):
    sys.stdout.write(f"{client.client_id()}\n")
    time.sleep(0.1)
