"""The `valkeyctl` command line. Not shipped to Pods."""
