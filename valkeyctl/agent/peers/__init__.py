"""The peer API, over which the agents of an instance exchange their `MemberStatus`."""
