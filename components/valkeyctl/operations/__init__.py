"""The operations that `pulumi up` performs on an instance. The providers call them; they do not import Pulumi."""
