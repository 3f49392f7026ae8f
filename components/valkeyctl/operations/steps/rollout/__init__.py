"""Rolling updates: their order, and their execution for servers and Sentinels."""
