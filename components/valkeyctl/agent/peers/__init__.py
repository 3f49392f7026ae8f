"""The other members of the instance: their addresses, and the API over which agents exchange their `MemberStatus`."""
