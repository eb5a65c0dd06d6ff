"""The commands. Each has a module with a click command as its attribute `command`; other modules hold one command's output or helpers."""
