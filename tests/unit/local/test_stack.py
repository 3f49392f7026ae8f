"""Connection instructions that `make up` prints from the stack outputs."""

from local import stack


def test_instructions_cover_every_topology_and_skip_the_cli_without_a_primary() -> None:
    common = {"namespace": "valkey", "secretKey": "password"}
    outputs = {
        "sessions": {
            **common,
            "secretName": "sessions-auth",
            "endpoints": {"uri": "valkey://sessions.valkey.svc:6379"},
            "primaries": {"s0": "sessions-s0-1", "s1": "sessions-s1-0"},
        },
        "cache": {
            **common,
            "secretName": "cache-auth",
            "endpoints": {"uri": "valkey://cache-rw.valkey.svc:6379"},
            "primary": "cache-s0-1",
        },
        "paused": {**common, "secretName": "paused-auth", "endpoints": {"uri": "valkey://paused"}, "primary": ""},
    }
    text = stack.format_connections(outputs)
    for pod in ("sessions-s0-1", "cache-s0-1"):
        assert f"kubectl -n valkey exec -it {pod} -c server -- sh /etc/valkey/cli.sh" in text
    assert text.count("valkey-cli session") == 2
    assert "valkey://cache-rw.valkey.svc:6379" in text
