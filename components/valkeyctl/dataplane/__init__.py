"""The data plane: observe Valkey, plan (pure) and apply. Uses only the standard library and valkey-py."""
