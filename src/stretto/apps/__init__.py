"""Built-in example services."""
