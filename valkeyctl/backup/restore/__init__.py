"""The subcommands `inspect` and `restore`: copying a backup, an RDB file or a running server into an instance.

Keys are copied with `SCAN`, `DUMP` and `RESTORE`, which works between any topologies and shard counts. An RDB file is
first loaded into the scratch server, and then copied like a running source.
"""
