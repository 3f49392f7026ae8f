"""The reads from which an update is planned. Nothing here changes an object or a server."""
