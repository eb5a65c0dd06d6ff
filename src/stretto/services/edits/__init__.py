"""Finds edits and clocks that put a service's data at risk. Only a certain loss is refused; anything else gets a warning."""
