"""Sentinel failover: the agents keep their servers consistent with the primary that the Sentinels report."""
