"""What `pulumi up` does to an instance. Imports no Pulumi: the providers call in here."""
