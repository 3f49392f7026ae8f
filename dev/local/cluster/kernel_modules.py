"""The kernel modules that a cluster uses, which are loaded before it starts.

The kernel would load each one on first use, in the middle of an nf_tables transaction, and that can deadlock. On
Debian's Linux 6.12, `modprobe br_netfilter` waited for the RTNL lock, while a CNI plugin held that lock and waited for
nf_tables. No network device could then be added or removed until a reboot.
"""

import os
import subprocess
from contextlib import suppress

from ..packages import SYSTEM_PATH

_TIMEOUT_S = 60
_DEVICES = ("overlay", "veth", "bridge", "br_netfilter")
_NF_TABLES = ("nf_tables", "nft_compat", "nft_chain_nat", "nft_limit", "nft_log")
_NETLINK = ("nf_conntrack_netlink", "nfnetlink_log", "nfnetlink_acct")
_IP_SETS = ("ip_set_hash_ip", "ip_set_hash_net")
_IPTABLES_MATCHES = (
    "xt_addrtype",
    "xt_comment",
    "xt_conntrack",
    "xt_limit",
    "xt_mark",
    "xt_multiport",
    "xt_nfacct",
    "xt_physdev",
    "xt_recent",
    "xt_set",
    "xt_statistic",
    "xt_tcpudp",
)
_IPTABLES_TARGETS = ("xt_MASQUERADE", "xt_NFLOG", "xt_nat", "ipt_REJECT", "ip6t_REJECT")
MODULES = (*_DEVICES, *_NF_TABLES, *_NETLINK, *_IP_SETS, *_IPTABLES_MATCHES, *_IPTABLES_TARGETS)


def load() -> None:
    """Load every module that can be loaded. Idempotent, and never raises. The modules stay loaded after `make down`.

    A failure is no error: a driver may be built in, and a container has no module files although its host loads them on
    demand. If the cluster lacks a driver, the health checks report the component that fails.
    """
    with suppress(OSError, subprocess.TimeoutExpired):
        subprocess.run(
            ["modprobe", "--all", *MODULES],
            env={**os.environ, "PATH": f"{os.environ.get('PATH', '')}:{SYSTEM_PATH}"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_TIMEOUT_S,
            check=False,
        )
