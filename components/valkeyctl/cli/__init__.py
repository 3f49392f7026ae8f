"""The `valkeyctl` command line. Not shipped to Pods."""

from valkeyctl.interpreter import require_supported_python

require_supported_python()
