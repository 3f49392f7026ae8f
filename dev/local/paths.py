"""Locations of the cache and state directories, following the XDG Base Directory Specification.

The cache holds built tools and images. It can be rebuilt and is shared by all checkouts of a user. The state directory
holds one cluster: certificates, etcd and containerd data, logs and the kubeconfig. The functions read the environment
on every call, so that tests and scripts can redirect both. They create nothing.
"""

import os
from pathlib import Path

KUBE_CONTEXT = "valkey-local"
"""Name of the context in the local cluster's kubeconfig."""
IPV6_VARIABLE = "LOCAL_IPV6"
"""The environment variable that selects the IPv6-only cluster, which runs beside the default one, if it is `1`."""
IPV6_STATE = "valkey-local-ipv6"
"""Name of that cluster's state directory."""


def cache_dir() -> Path:
    """Return `$XDG_CACHE_HOME/valkey-local`."""
    return _base("XDG_CACHE_HOME", ".cache") / "valkey-local"


def state_dir() -> Path:
    """Return `$XDG_STATE_HOME/valkey-local`, or the directory of the IPv6-only cluster if that is selected."""
    name = IPV6_STATE if os.environ.get(IPV6_VARIABLE) == "1" else "valkey-local"
    return _base("XDG_STATE_HOME", ".local/state") / name


def contexts_dir() -> Path:
    """Return the directory that has one state directory for each context of `make up CONTEXT=…`."""
    return _base("XDG_STATE_HOME", ".local/state") / "valkey-local-contexts"


def builds_dir() -> Path:
    """Return the directory of built tools, which has one `<name>-<key>/` entry per tool and recipe."""
    return cache_dir() / "builds"


def images_dir() -> Path:
    """Return the directory of image archives, which has one `<name>-<key>.tar` entry per image and recipe."""
    return cache_dir() / "images"


def bin_dir(key: str) -> Path:
    """Return the directory to put on PATH. `key` identifies the set of built tools that it links to."""
    return cache_dir() / f"bin-{key}"


def kubeconfig() -> Path:
    """Return the path of the administrator's kubeconfig, which has the context `KUBE_CONTEXT`."""
    return state_dir() / "kubeconfig"


def _base(variable: str, default: str) -> Path:
    # The specification requires relative paths in these variables to be ignored.
    value = os.environ.get(variable, "")
    return Path(value) if value.startswith("/") else Path.home() / default
