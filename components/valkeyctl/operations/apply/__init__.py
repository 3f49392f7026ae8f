"""The flows that change an instance: the preparations, the stages of an update, a downtime and the cleanup."""
