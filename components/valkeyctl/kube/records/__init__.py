"""The records that an instance stores in ConfigMaps, and their JSON form."""
