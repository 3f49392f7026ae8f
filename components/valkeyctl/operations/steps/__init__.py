"""The building blocks of the flows, by topic."""
