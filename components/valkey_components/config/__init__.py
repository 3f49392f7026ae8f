"""`valkey.conf`: defaults, validation, and the catalog of directives of each Valkey version."""
