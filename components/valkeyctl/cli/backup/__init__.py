"""What the commands of `valkeyctl backup` do on the user's machine, and their output."""
