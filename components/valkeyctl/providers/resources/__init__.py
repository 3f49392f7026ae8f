"""The declarations of the dynamic resources. The program imports these, and none of the providers."""
