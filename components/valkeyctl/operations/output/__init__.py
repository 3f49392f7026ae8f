"""What `pulumi preview` and `pulumi up` print."""
