"""What a call has changed in the containers, read from its undo steps."""
