"""Errors that `python -m dev.local` prints without a traceback."""


class LocalError(Exception):
    """An error for the user, formatted as what failed, the cause and the fix, on separate lines.

    `cause` and `fix` are optional and may span several lines.
    """

    def __init__(self, message: str, *, cause: str = "", fix: str = "") -> None:
        lines = [message]
        for label, text in (("  cause: ", cause), ("  fix:   ", fix)):
            if text:
                lines.append(label + text.replace("\n", "\n" + " " * len(label)))
        super().__init__("\n".join(lines))


class NoClusterError(LocalError):
    """The command needs a local cluster, and none exists."""

    def __init__(self) -> None:
        super().__init__("there is no local cluster", fix="create it with `make up` or `python -m dev.local up`")


class BuildError(LocalError):
    """A tool or an image could not be built."""


class DownloadError(LocalError):
    """A prebuilt tool is not available, and has to be compiled."""


class PackagesMissingError(LocalError):
    """Required Debian packages are missing and could not be installed."""
