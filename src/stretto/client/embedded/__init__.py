"""A cluster inside the calling process, for tests: one copy of the service behind a lock. It uses no file, socket or process."""
