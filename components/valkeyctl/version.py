"""The version of this project. Code that runs in Pods must not import it, or every patch release would replace them."""

VERSION = "0.10.0"
