"""A replica's storage: the file layout, and the store over a directory of files. Pure: the caller passes the files in."""
