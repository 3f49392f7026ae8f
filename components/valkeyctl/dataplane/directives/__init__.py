"""The rules for `valkey.conf` directives, which the spec and `valkeyctl config set` share. Pure."""
