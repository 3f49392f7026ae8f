"""The upgrade from the previous release of this project."""
