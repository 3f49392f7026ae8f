"""The plan of an update, which the checks, the preview and `pulumi up` share. Pure. Start with `update`."""
