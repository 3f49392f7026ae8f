"""Backups as the deployer and the CLI take them: by running Jobs in the instance's namespace."""
