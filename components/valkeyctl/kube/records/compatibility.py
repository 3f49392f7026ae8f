"""The compatibility rule for everything that one release stores or sends and another one reads (ADR 31).

Formats have no numbers of their own. A document names a release under the key `release`, and only the minor version
counts, because a patch release changes no format. A document without the key predates the first release.
"""

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import minor_version, minor_version_tuple

#: The minor version of this code. A test compares it with `valkeyctl.version`, which Pods do not have.
RELEASE = "0.10"
#: The oldest minor version whose agents work together with those of `RELEASE`. It does not advance with a release.
UPGRADES_FROM = "0.7"
RELEASE_KEY = "release"


class IncompatibleReleaseError(ValkeyctlError):
    """An instance needs another release of this project."""


def is_newer(release: object, than: object) -> bool:
    """Return whether `release` has a higher minor version. A value that is not a version counts as 0.1."""
    first, second = (minor_version_tuple(str(value)) or (0, 1) for value in (release, than))
    return first > second


def refuse_newer(subject: str, release: object, error: type[ValkeyctlError] = IncompatibleReleaseError) -> None:
    """Raise `error` if `subject`, which `release` wrote, needs newer code. Call it before decoding anything else."""
    if is_newer(release, RELEASE):
        needed = minor_version(str(release))
        raise error(
            f"{subject} needs valkey-pulumi {needed} or later",
            cause=f"release {needed} wrote it, and this is release {RELEASE}",
            remedy=f"Update the checkout or the package to {needed}. See docs/how-to/upgrade.md.",
        )
