"""The seed of the hash tables, which the members of an instance share so that a `SCAN` survives a change of primary.

A cursor is a position in the hash table. With another seed, the keys have other positions, and the scan ends normally
but misses some of them. The seed is a secret, because a client that knows it can fill one bucket with keys.
"""

import re
from collections.abc import Mapping
from hashlib import sha256

from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import read_system_secret, read_text
from valkeyctl.dataplane.auth.system_secret import HASH_SEED_KEY

DIRECTIVE = "hash-seed"
VERSION_FILE = "server-version"
"""The file on the shared volume to which `start.sh` writes the output of `valkey-server --version`."""
_MIN_VERSION = (9, 1)
_UNSTABLE = (255, 255)
"""The version of every build from Valkey's development branch, however old."""
_VERSION = re.compile(r" v=(\d{1,3})\.(\d{1,3})\.")


def seed_settings(environment: Environment, configured: Mapping[str, str]) -> dict[str, str]:
    """Return the directive with the instance's seed, or {} if `configured` has its own or the server lacks it.

    The server's own version decides, because an image's tag need not have one. Raises OSError.
    """
    match = _VERSION.search(read_text(environment.run / VERSION_FILE))
    if DIRECTIVE in configured or match is None or not _MIN_VERSION <= (int(match[1]), int(match[2])) < _UNSTABLE:
        return {}
    secret = read_system_secret(environment.system_secret).data.get(HASH_SEED_KEY)
    # As a hash, any value in the Secret is a valid seed.
    return {DIRECTIVE: sha256(secret).hexdigest()} if secret else {}
